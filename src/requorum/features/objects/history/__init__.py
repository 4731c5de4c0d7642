"""Read the versions and deletions that survive in a db and its WAL."""
