"""Run requorum with every message rewritten, and record what it decides."""
