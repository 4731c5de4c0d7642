"""Collect the evidence for one member. These modules run on the operator's machine."""
