"""Predict the effect of WAL entries on a db, and check whether a db was produced by a WAL."""
