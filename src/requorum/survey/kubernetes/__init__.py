"""Name, decrypt and decode the objects that a Kubernetes API server stores in etcd."""
