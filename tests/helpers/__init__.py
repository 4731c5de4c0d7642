"""The evidence, clusters and hosts that the tests of several packages build."""
