"""Find, fence, configure and start etcd on a host. Each kind of deployment has its own sub-package."""
