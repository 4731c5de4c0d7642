"""Shut a cluster down in order, and start it again."""
