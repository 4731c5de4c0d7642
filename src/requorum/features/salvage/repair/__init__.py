"""Add what other dbs and WALs have to the remains of a db. :mod:`.passes` lists the stages."""
