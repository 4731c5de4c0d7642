"""The persistent state of a run: its journal and locks."""
