"""Verify a running cluster's health, revisions, hashes and alarms, and check its readiness for a recovery."""
