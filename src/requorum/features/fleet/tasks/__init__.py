"""The work on one cluster, which is the same in a local process and in a pod."""
