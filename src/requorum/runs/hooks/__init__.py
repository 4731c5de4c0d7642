"""The environment, journal and preconditions of after-recovery hooks."""
