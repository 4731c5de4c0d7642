"""Read etcd's write-ahead log (WAL) even if it is damaged, and write a new WAL for a temporary etcd."""
