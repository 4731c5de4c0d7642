"""Tests of the hosts package."""
