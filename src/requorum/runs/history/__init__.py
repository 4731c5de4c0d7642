"""Order past runs, and count the writes made since each one."""
