"""YAML and JSON as etcd and kubelet read them: with sigs.k8s.io/yaml, which converts go-yaml v2's result to JSON."""
