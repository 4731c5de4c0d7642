"""Read the past of a cluster's keys and Kubernetes objects, and compare or extract them."""
