"""Decide which disks belong to the cluster, which members vote, and which files can be trusted."""
