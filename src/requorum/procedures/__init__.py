"""Turn a verdict into a plan of phases and steps. This package works on plain values and does no I/O."""
