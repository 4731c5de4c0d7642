"""Substitutes for the standard modules that ``python3-minimal`` lacks on Debian and Ubuntu.

They are sent to hosts as top-level modules at the end of ``sys.path``, so a host's real module takes precedence. Each
implements only the features that the agent uses, and must work on Python 3.8. The operator's standard library cannot be
sent instead, because it requires the operator's Python version.
"""
