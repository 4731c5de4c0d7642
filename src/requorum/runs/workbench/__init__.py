"""Replay and check a recovery source in a temporary etcd that runs on a private copy, isolated from all members."""
