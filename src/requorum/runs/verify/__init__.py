"""Verify a running cluster's access, revisions, hashes and alarms."""
