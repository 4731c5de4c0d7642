"""Read and write fleet.yaml, and select clusters from it."""
