"""Replay the WAL archive in one pass, and keep its changes on disk."""
