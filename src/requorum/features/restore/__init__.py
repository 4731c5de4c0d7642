"""Take a cluster back to a backup, a time or a revision that the operator names."""
