"""The files of a backup schedule: its systemd units, its environment and each node's inventory."""
