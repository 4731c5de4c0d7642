"""Describe a verdict for the operator."""
