"""Read etcd's files offline (bbolt, MVCC, WAL and .snap), and write the new files that a recovery needs.

This package never locks or modifies etcd's files, and validates every offset that it reads from them. It runs on the
hosts, so it needs only Python 3.8 and the standard library (``crc32c`` makes it faster), and imports no other part of
requorum. It reports unusable files with :class:`~requorum.etcdfiles.faults.EtcdFileError`.
"""
