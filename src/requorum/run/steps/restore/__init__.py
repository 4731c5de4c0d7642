"""The steps that preserve, rebuild and install data."""
