"""Access Kubernetes through kubectl, and interpret the data that it stores in etcd."""
