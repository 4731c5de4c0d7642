"""Find, open and read snapshots and backups."""
