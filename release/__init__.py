"""Build reproducible release artifacts. See docs/development/releasing.md."""
