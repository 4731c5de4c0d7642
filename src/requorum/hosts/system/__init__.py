"""Functions that run on a host. They must work with Python 3.8 and only the standard library."""
