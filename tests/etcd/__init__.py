"""Tests of the etcd package."""
