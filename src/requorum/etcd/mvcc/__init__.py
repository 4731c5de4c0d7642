"""Read the contents of etcd's db: MVCC records, membership and metadata."""
