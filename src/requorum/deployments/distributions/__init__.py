"""Recognize the Kubernetes distributions that run their own etcd, and prepare snapshots for their restore tools."""
