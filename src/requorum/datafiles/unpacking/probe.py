"""Decide from a few bytes whether a file must be unpacked or repaired before it can be read."""

from dataclasses import dataclass
from pathlib import Path

from requorum.datafiles import formats
from requorum.errors import RequorumError
from requorum.etcdfiles.mvcc import dbfile
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files

_STAT_SECONDS = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Probe:
    """The first bytes, size and Unix time of a file. Equal probes indicate that the file has not changed."""

    path: str
    head: bytes
    size: int
    modified: float


def probe(host: Connection, path: str) -> Probe | None:
    """Return the probe of a file that looks packed or altered, or None if the file should be read in place."""
    try:
        head = host.call(files.read_head, Path(path), formats.HEAD_BYTES)
    except OSError:
        return None  # the readers report the error, or read around a bad sector
    found = formats.detect(head)
    if found is None:
        return None
    size, modified = _stat(host, path)
    if found == formats.Format(formats.DB) and not _looks_altered(host, path, head, size):
        return None
    return Probe(path=path, head=head, size=size, modified=modified)


def _looks_altered(host: Connection, path: str, head: bytes, size: int) -> bool:
    extra = size - formats.declared_size(head) - dbfile.TRAILER
    if extra and formats.crlf_passes(head):
        return True
    if extra <= 0:
        return False
    return size % 512 not in (0, dbfile.TRAILER) or (host.has_python and host.call(dbfile.is_padded_snapshot, path))


def _stat(host: Connection, path: str) -> tuple[int, float]:
    if host.has_python and (stamp := host.call(commands.read_file_stamp, path)):
        return stamp[1], stamp[2] / 1e9
    try:
        size, modified = host.call(
            commands.run, ["stat", "-Lc", "%s %Y", "--", path], seconds=_STAT_SECONDS
        ).out.split()
        return int(size), int(modified)
    except (commands.ProgramError, ValueError) as err:
        raise RequorumError(f"{host.name}: cannot read the size of {path}: {err}") from err
