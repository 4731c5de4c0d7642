"""Check the files, paths and values that an operator supplies."""
