"""Functions that run on a host: Python 3.8, standard library only."""
