"""Tests on lab hosts with real systemd, sshd and TLS, whose disks are damaged from outside."""
