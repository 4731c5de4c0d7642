"""The steps of a shutdown and a startup."""
