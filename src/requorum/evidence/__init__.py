"""The values that a survey collects, and pure arithmetic on them. The verdict reads only these."""
