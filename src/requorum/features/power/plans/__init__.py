"""Plan a shutdown or a startup, without I/O."""
