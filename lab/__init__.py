"""A test lab of systemd containers that run etcd in Kubespray's layout, for development, tests and the tutorial."""
