"""The parts of :mod:`requorum.etcdfiles.replay.changes`, which works out what each WAL entry wrote."""
