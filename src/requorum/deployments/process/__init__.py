"""Support for etcd running as a plain process."""
