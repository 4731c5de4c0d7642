"""List the backups on a host that has no Python."""

import re
from collections.abc import Sequence

from requorum.base.errors import RequorumError
from requorum.base.shell import shell_scripts
from requorum.hosts.shell.connection import SHELL_FALLBACKS, Shell
from requorum.survey.evidence.model import DbEvidence, Unknown
from requorum.survey.readers import backups, data_dir
from requorum.survey.readers.backups import ListedFile, Listing

MAX_HEADERS = 12
"""The number of headers to read. Each takes about ten round trips."""
_FILE = re.compile(r"(\d{1,15}) (-?\d{1,12}(?:[.,]\d+)?) (/.+)")
_INCOMPLETE = Unknown(code="failed", unknown="some files or directories cannot be read")


def list_backups(host: Shell, patterns: Sequence[str]) -> tuple[Listing, ...]:
    """Return one listing for each absolute path or glob."""
    script = shell_scripts.load("survey/snapshots/scripts/list_backups.sh")
    listings = parse(
        host.check_output(script, backups.MAX_DEPTH, backups.MAX_FILES, *map(backups.search_root, patterns))
    )
    if len(listings) != len(patterns):
        raise RequorumError(f"{host.name}: the list of backups is incomplete")

    def read_header(path: str) -> DbEvidence | None:
        return host.call(data_dir.read_snapshot, path, "", in_full=False).readable_db

    return backups.describe(patterns, listings, read_header, MAX_HEADERS)


def parse(output: str) -> list[Listing]:
    """Parse the output of ``list_backups.sh``, ignoring malformed records."""
    listings = []
    for section in f"\0{output}".split("\0pattern")[1:]:
        records = [*filter(None, section.split("\0"))]
        files = tuple(
            ListedFile(path=row[3], size=int(row[1]), modified=float(row[2].replace(",", ".")))
            for row in filter(None, map(_FILE.fullmatch, records))
        )
        problem = _INCOMPLETE if "failed" in records else None
        if len(records) >= backups.MAX_FILES:
            problem = backups.TOO_MANY
        listings.append(Listing(files=files, is_directory="directory" in records, problem=problem))
    return listings


def register() -> None:
    """Register the shell fallback for listing backups."""
    SHELL_FALLBACKS[backups.list_backups] = list_backups
