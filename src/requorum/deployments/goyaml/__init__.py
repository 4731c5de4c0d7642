"""Read YAML and JSON as etcd and kubelet do. Both use sigs.k8s.io/yaml, which converts go-yaml v2's output to JSON."""
