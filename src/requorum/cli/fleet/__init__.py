"""The ``requorum fleet`` commands."""
