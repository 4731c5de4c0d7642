"""Ship committed WAL entries to the stores, and check what they hold."""
