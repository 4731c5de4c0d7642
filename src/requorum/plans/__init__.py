"""Turn a verdict into a plan of phases and steps, and choose the next action. This package does no I/O."""
