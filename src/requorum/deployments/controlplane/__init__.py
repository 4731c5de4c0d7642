"""The Kubernetes control plane, as static pods, systemd units or containers. Start reading at ``components``."""
