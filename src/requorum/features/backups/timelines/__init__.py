"""A cluster's history in its stores: which timelines it had, and which backups and shipments are on each."""
