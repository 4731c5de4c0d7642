"""Select, compare and extract the Kubernetes objects and plain keys of a history."""
