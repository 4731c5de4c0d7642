"""Execute a plan as a journaled run, which can be resumed, or rolled back until ``cleanup``."""
