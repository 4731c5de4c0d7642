"""Build a working db from the pages and records that survive in damaged ones."""
