"""Predict the effect of WAL entries on a db, and check whether a db's records match the writes in a WAL."""
