"""Read stored JSON of any release, and write YAML."""
