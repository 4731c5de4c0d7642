"""Find and run the etcd binaries, and describe the features and known bugs of each version."""
