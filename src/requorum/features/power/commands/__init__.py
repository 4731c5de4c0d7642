"""The workflows of ``requorum shutdown`` and ``requorum startup``."""
