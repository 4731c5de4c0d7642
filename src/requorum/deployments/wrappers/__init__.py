"""Determine how a wrapper, such as a shell script, would start etcd, without running it."""
