"""List the ways to recover: restart the members on their existing data, or rebuild from a db, WAL or snapshot."""
