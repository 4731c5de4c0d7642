"""Rehearse a disaster on this machine: load a real etcd cluster, kill it, damage its disks, recover it and audit it.

requorum runs as a child process with an ordinary inventory, so it behaves exactly as it does for an operator. The audit
and the load generator import none of the code that they check.
"""
