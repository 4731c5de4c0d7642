"""Write and read config.tar and secrets.tar, whose entries are named HOST/PATH.

secrets.tar also has each file's directories, and the real owners and modes. In an archive without directories, which
is config.tar or an older secrets.tar, the owners and modes mean nothing.
"""

import io
import re
import tarfile
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import IO

from requorum.features.backups.stores.base import is_key
from requorum.hosts.system.ownership import Owner

MAX_HOST_BYTES = 4 << 20
MAX_BYTES = 256 << 20


@dataclass(frozen=True, slots=True)
class Saved:
    """A file or, if ``raw`` is None, a directory."""

    raw: bytes | None = field(repr=False)
    owner: Owner | None = None


def entry_name(host: str, path: str) -> str:
    """Return the name of a host's absolute, normalized path in an archive."""
    return re.sub(r"^\.|/", "_", host) + path


def write(entries: Mapping[str, Saved]) -> bytes:
    """Return an archive. An entry without an owner is private to root."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, saved in sorted(entries.items()):
            info = tarfile.TarInfo(name)
            info.type = tarfile.DIRTYPE if saved.raw is None else tarfile.REGTYPE
            info.size, info.mode, info.mtime = len(saved.raw or b""), 0o600, int(time.time())
            if owner := saved.owner:
                info.uname, info.uid, info.gname, info.gid = owner.user, owner.uid, owner.group, owner.gid
                info.mode = owner.mode
            archive.addfile(info, io.BytesIO(saved.raw or b""))
    return buffer.getvalue()


def read(file: IO[bytes]) -> dict[str, Saved]:
    """Return an archive's entries. Raises ValueError if it is invalid; anyone who can write to a store can make one."""
    try:
        with tarfile.open(fileobj=file, mode="r:") as archive:
            entries = dict(_entries(archive))
    except (tarfile.TarError, OverflowError, RecursionError) as err:
        raise ValueError("is not a valid archive") from err
    has_owners = any(saved.raw is None for saved in entries.values())
    return entries if has_owners else {name: Saved(saved.raw) for name, saved in entries.items()}


def _entries(archive: tarfile.TarFile) -> Iterator[tuple[str, Saved]]:
    seen, size = set(), 0
    for member in archive:
        size += member.size + tarfile.BLOCKSIZE
        regular = member.isreg() and not member.issparse() and member.size >= 0
        if not (regular or member.isdir()) or not is_key(member.name) or member.name in seen or size > MAX_BYTES:
            raise ValueError(f"has the invalid entry {member.name[:200]!r}")
        seen.add(member.name)
        source = archive.extractfile(member) if regular else None
        # No key is a program, so a file gets no permission to run.
        mode = member.mode & (0o666 if regular else 0o777)
        owner = Owner(user=member.uname, uid=member.uid, group=member.gname, gid=member.gid, mode=mode)
        yield member.name, Saved(source.read() if source else None, owner)
