"""The commands. Each parses its options, calls one operation and renders the report."""
