"""Install, show and remove the systemd timers that take backups."""
