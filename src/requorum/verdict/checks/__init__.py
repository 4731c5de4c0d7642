"""Findings and refusals that do not affect the ranking of sources."""
