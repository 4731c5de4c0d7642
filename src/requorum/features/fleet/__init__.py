"""Run operations on many clusters, in local processes or as Kubernetes Jobs."""
