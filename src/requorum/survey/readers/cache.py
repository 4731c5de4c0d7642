"""Dbs that this process has read in full: one that still holds the same is not read again."""

from __future__ import annotations

from requorum.etcdfiles.mvcc import verify
from requorum.etcdfiles.mvcc.content import Content, content_of
from requorum.etcdfiles.mvcc.records import KeysWanted
from requorum.etcdfiles.mvcc.verify import NOTHING, Verified

MOST = 2
"""So many readings of one db are kept: those of its own log, and of a log that was merged."""
_READ: dict[str, tuple[Content, list[tuple[KeysWanted, Verified]]]] = {}
_EXPECTED: dict[str, KeysWanted] = {}
"""What will be asked of a db later: the next reading answers that too."""


def expect(path: str, wanted: KeysWanted) -> None:
    """Let the next full reading of a db answer this as well."""
    _EXPECTED[path] = wanted


def read(path: str, wanted: KeysWanted = NOTHING) -> Verified:
    """What a full reading of a db says (:func:`requorum.etcdfiles.mvcc.verify.verify_db`); only a sound one is kept."""
    content = content_of(path)
    known, readings = _READ.pop(path, (None, []))
    if content is None or content != known:
        readings = []
    verified = next((verified for asked, verified in readings if asked.covers(wanted)), None)
    if verified is None:
        wanted = wanted.union(_EXPECTED.pop(path, NOTHING))
        verified = verify.verify_db(path, wanted)
        if verified.sound:
            readings = [*readings, (wanted, verified)][-MOST:]
    if content is not None and content == content_of(path):
        _READ[path] = content, readings
    return verified


def known_sound(path: str) -> bool:
    """Whether this process has read a db in full, found nothing wrong, and it still holds the same."""
    content, readings = _READ.get(path, (None, []))
    return bool(readings) and content == content_of(path)
