"""Download and unpack packages of a Debian release without root. Nothing is installed; apt verifies the signatures."""

import os
from collections.abc import Sequence
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.hosts.system import commands

TIMEOUT_SECONDS = 900.0
SOURCES = ("sources.list.d/debian.sources", "sources.list", "sources.list.d/debian.list")
"""The files under /etc/apt that may contain the URL of the Debian archive."""


def archive_address(etc: Path = Path("/etc/apt")) -> str:
    """Return the URL of the Debian archive that this machine's apt uses. Raises RequorumError if there is none."""
    for path in (etc / name for name in SOURCES):
        for line in path.read_text(errors="replace").splitlines() if path.is_file() else ():
            first, *rest = line.split() or [""]
            addresses = [word for word in rest if "://" in word]
            if first.lower() in ("uris:", "deb") and addresses:
                return addresses[0]
    raise RequorumError(f"no Debian archive is configured in {etc}")


def unpack(work: Path, release: str, packages: Sequence[str], into: Path) -> None:
    """Download ``packages`` to ``work`` and extract them to the directory ``into``. Raises RequorumError on failure."""
    state = work / f"apt-{release}"
    (state / "lists/partial").mkdir(parents=True)
    (state / "sources.list").write_text(f"deb {archive_address()} {release} main\n")
    options = (
        f"Dir::Etc::SourceList={state / 'sources.list'}",
        "Dir::Etc::SourceParts=/dev/null",
        f"Dir::State::lists={state / 'lists'}",
        f"Dir::Cache={state}",
        "Acquire::Languages=none",
        "APT::Sandbox::User=root",  # apt's own user cannot write to a private directory
    )
    apt = ["apt-get", "-qq", *(word for option in options for word in ("-o", option))]
    try:
        for words in (["update", "--error-on=any"], ["download", *packages]):
            commands.run([*apt, *words], seconds=TIMEOUT_SECONDS, env=os.environ, cwd=str(state))
        for package in state.glob("*.deb"):
            commands.run(["dpkg", "-x", package, into], seconds=TIMEOUT_SECONDS)
    except commands.ProgramError as err:
        raise RequorumError(f"cannot download {', '.join(packages)} from Debian {release}: {err}") from err
