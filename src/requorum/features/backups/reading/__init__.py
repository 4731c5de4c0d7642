"""Find and open stored backups and the WAL archive, for a survey or a command's input."""
