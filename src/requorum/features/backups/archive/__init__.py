"""The WAL archive in a store. docs/reference/archive.md describes its format."""
