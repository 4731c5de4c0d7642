"""Name the objects and keys of the writes that a run discards."""
