"""Access Kubernetes through kubectl, and decode Kubernetes objects stored in etcd."""
