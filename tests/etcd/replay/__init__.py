"""Sources whose base and WAL slices come from different places, checked against acknowledged writes."""
