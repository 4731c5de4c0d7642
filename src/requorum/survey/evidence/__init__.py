"""The data types of a survey, and pure functions on them. The verdict is computed from this data alone."""
