"""The data types that a survey collects, and pure functions on them. They are the only input to the verdict."""
