"""Support for etcd running as a static pod."""
