"""Let tests run requorum's remote scripts on this machine as any user."""

from pathlib import Path

SUDO = '#!/bin/sh\nwhile [ "$1" != -- ]; do shift; done\nshift\nexec "$@"\n'


def write_sudo(directory: Path) -> None:
    """Write a stand-in for ``sudo`` that runs its command as the calling user."""
    (directory / "sudo").write_text(SUDO)
    (directory / "sudo").chmod(0o755)
