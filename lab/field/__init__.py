"""Lab hosts on which etcd is set up as installers and administrators really do it."""
