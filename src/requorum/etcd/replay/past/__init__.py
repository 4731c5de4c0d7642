"""The parts of :mod:`requorum.etcd.replay.changes`, which works out what each WAL entry wrote."""
