"""Run seeded histories of a cluster and its archive through the CLI. See docs/development/campaigns.md."""
