"""Set backups up in one command: the keys, the recovery kit, the settings, a tested backup and the schedule."""
