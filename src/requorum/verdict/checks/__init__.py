"""Warnings and refusals that do not affect the choice of data to recover from."""
