"""Collect one member's evidence from the operator's machine."""
