"""The entry point for ``python -m requorum``."""

from requorum.cli import run

run()
