"""Tests of the compat package."""
