"""Read a cluster's hosts and their roles from ``requorum.yaml``, an Ansible inventory or ``--hosts``."""
