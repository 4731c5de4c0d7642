"""Collect evidence about every member and snapshot, without changing anything."""
