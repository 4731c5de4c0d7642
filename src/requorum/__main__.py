"""``python -m requorum``."""

from requorum.cli import run

run()
