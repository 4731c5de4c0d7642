"""Tests of the survey package."""
