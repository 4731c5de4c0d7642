"""Tests of the base package."""
