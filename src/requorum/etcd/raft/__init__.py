"""Read raft snapshot (.snap) files, and compute etcd's member and cluster ids."""
