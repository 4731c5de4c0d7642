"""Read and validate the pages, buckets and B+ trees of a bbolt file."""
