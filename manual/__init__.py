"""Generate documentation pages from the source code and from real runs (``./dev docs``)."""
