"""Tests of the runs package."""
