"""The steps that repair a kubeadm host during a recovery."""
