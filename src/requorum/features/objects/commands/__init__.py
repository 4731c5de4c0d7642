"""Open any source of cluster data, and compare, list or extract its objects."""
