"""Execute a plan as a journaled run. A run can be resumed, and can be rolled back until it is cleaned up."""
