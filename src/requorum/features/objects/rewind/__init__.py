"""Find out how a cluster can be taken back to a revision."""
