"""Reach a host through the operator's OpenSSH client."""
