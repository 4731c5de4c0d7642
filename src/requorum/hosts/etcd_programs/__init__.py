"""Find and run a host's etcd and etcdctl. These modules run on the hosts."""
