"""Backups in stores: their files, manifests and retention."""
