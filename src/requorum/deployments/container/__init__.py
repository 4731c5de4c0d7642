"""Support for etcd in a docker, podman or nerdctl container that a systemd unit starts."""
