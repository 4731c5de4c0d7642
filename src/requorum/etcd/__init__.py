"""Read etcd's files offline (bbolt, MVCC, WAL and .snap), and write the new files that a recovery needs.

This package never locks or modifies etcd's files, and validates every offset that it reads from them. An unusable file
raises :class:`~requorum.etcd.faults.EtcdFileError`.

The package runs on the etcd hosts, so it needs only Python 3.8's standard library and imports no other part of
requorum. The optional ``crc32c`` library speeds up checksums.
"""
