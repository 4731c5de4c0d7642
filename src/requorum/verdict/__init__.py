"""Decide how a surveyed cluster can be recovered, and how many writes each option would lose.

This package does no I/O.
"""
