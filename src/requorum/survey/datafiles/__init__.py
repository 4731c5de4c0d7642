"""Open every db, WAL and backup: on a host or this machine, plain or packed, in a file or in a store."""
