"""The workflows of ``requorum backup``."""
