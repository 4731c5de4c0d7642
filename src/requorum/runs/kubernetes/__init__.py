"""Access Kubernetes through kubectl, and judge its objects after a recovery."""
