"""Tests of the Kubernetes engine."""
