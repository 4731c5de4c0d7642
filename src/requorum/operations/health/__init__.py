"""The findings of ``requorum check`` about a serving cluster, and about its readiness for a recovery."""
