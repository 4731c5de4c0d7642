"""The places that keep backups: a directory, a directory over ssh, and S3."""
