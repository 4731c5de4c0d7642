"""Find what survives in one damaged db, without changing it. :mod:`.examine` lists the stages."""
