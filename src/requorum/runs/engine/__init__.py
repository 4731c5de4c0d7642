"""Execute, resume and roll back a plan."""
