"""List the ways to recover: start as is, or rebuild from a ranked source."""
