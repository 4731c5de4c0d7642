"""The engine that runs each task as a Kubernetes Job."""
