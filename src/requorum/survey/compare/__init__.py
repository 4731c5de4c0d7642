"""Compare the members' dbs and WALs with each other."""
