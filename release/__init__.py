"""What is handed to users, built so that the same commit gives the same bytes (docs/releasing.md)."""
