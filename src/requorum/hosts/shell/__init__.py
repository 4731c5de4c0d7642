"""The shell fallback for hosts without Python."""
