"""Support for etcd running as a systemd unit."""
