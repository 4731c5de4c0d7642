"""Turn one damaged db into a working snapshot."""

import errno
import os
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from requorum.etcdfiles import faults
from requorum.salvage import ranges
from requorum.salvage.model import Filler, Gap, NothingToSalvage, PageDamage, SalvageResult, main_of
from requorum.salvage.read import leaves, pages, pieces, trailer
from requorum.salvage.read.keytree import Advance
from requorum.salvage.read.remains import DbRemains
from requorum.salvage.write import writer
from requorum.salvage.write.ledger import Ledger

_PROGRESS_STEP = 1 << 20
RootCheck = Callable[[DbRemains], bool]
"""A function that returns whether other files show a db's root page to be stale."""


class _Progress:
    """Reports the two passes over a file as one."""

    def __init__(self, total: int, report: Callable[[int], None] | None) -> None:
        self.left, self.report, self.pending = total, report, 0

    def advance(self, size: int) -> None:
        self.pending += size // 2
        if self.pending >= _PROGRESS_STEP:
            self.flush(min(self.pending, self.left))

    def flush(self, size: int) -> None:
        self.left, self.pending = self.left - size, 0
        if self.report:
            self.report(size)


@contextmanager
def _open(db: Path) -> Iterator[pages.PageFile]:
    try:
        fd = faults.open_regular(str(db), os.O_RDONLY)
    except OSError as err:
        raise NothingToSalvage(f"cannot open the file: {err.strerror}") from err
    try:
        file = pages.PageFile(fd)
        file.has_valid_checksum = file.is_snapshot and len(file.metas) == 2 and trailer.matches(file, (), {})
        yield file
    finally:
        os.close(fd)


@contextmanager
def examine(db: Path, root_check: RootCheck | None = None) -> Iterator[DbRemains]:
    """Open ``db`` and find what survives in it, without writing anything. Raises NothingToSalvage or OSError."""
    with _open(db) as file:
        yield _examine(file, None, root_check, keep_newest=False)


def _examine(file: pages.PageFile, advance: Advance, root_check: RootCheck | None, *, keep_newest: bool) -> DbRemains:
    remains = DbRemains(file, advance, keep_newest=keep_newest)
    if root_check and root_check(remains):
        return DbRemains(file, None, keep_newest=keep_newest, stale_root=True)
    return remains


def salvage(
    db: Path,
    target: Path,
    *,
    progress: Callable[[int], None] | None = None,
    keep_newest: bool = False,
    root_check: RootCheck | None = None,
    repair: Callable[[DbRemains, Callable[[Filler], None]], None] | None = None,
) -> SalvageResult:
    """Write what survives of ``db`` to ``target``, as a snapshot with mode 0600 and a SHA-256 trailer.

    ``progress`` receives byte counts that add up to the size of ``db``. If the last transaction's root is lost, the
    result is the transaction before it, on which a WAL can be replayed. ``keep_newest`` keeps the later records
    instead, and gives up the consistent index. ``repair`` is called last, with a function that applies a filler.
    The caller must sync ``target`` to keep it.

    Raises NothingToSalvage. Raises OSError if ``target`` cannot be written, or if ``db`` changes or has too many bad
    sectors. ``target`` is unchanged then.
    """
    with _open(db) as file, tempfile.TemporaryFile(dir=target.parent) as spool:
        if target.exists() and target.samefile(db):
            raise OSError(errno.EINVAL, "the output would replace the damaged db", str(target))
        metas = file.read(0, 2 * file.page_size)
        meter = _Progress(file.size, progress)
        remains = _examine(file, meter.advance, root_check, keep_newest=keep_newest)
        remains.spool = spool.fileno()
        names = [origin.value for origin in pieces.ORIGINS]

        def take(filler: Filler) -> None:
            if filler.name not in names[len(pieces.ORIGINS) :]:
                names.append(filler.name)
            _fill(remains, filler, names.index(filler.name, len(pieces.ORIGINS)), spool)

        if repair:
            repair(remains, take)
        fd, partial = tempfile.mkstemp(dir=target.parent, prefix=f".{target.name}.", suffix=".part")
        try:
            with open(fd, "wb") as output:
                result = _write(remains, output, names, meter.advance)
            if file.read(0, len(metas)) != metas:
                raise OSError(errno.EBUSY, "the db changed during the salvage", str(db))
            Path(partial).replace(target)
        finally:
            Path(partial).unlink(missing_ok=True)
        meter.flush(meter.left)
        return result


def _fill(remains: DbRemains, filler: Filler, origin: int, spool: BinaryIO) -> None:
    """Take the records that ``remains`` lacks from ``filler``."""
    held, added = remains.tree.pieces, pieces.Pieces()
    covered: list[Gap] = []
    for gap in remains.gaps:
        offered: dict[bytes, pieces.Piece] = {}
        rejected = []
        for key, value in filler.records(gap):
            fields = leaves.parse(value, key, 0)
            if not leaves.KEY.fullmatch(key) or (value and (not fields or fields[6] != len(value))):
                rejected.append(gap)
            elif gap.low <= key < gap.high:
                offered[key[:17]] = pieces.Piece(key, origin, len(key), key, spool.tell(), spool.write(key + value), 0)
                if key in remains.tree.unverified and not any(held.between(key, ranges.after(key))):
                    remains.tree.unverified.remove(key)  # the doubt was about a copy that was not kept
        claimed = ranges.subtract(filler.covered(gap), rejected)
        parts = ranges.subtract([gap], ranges.subtract([gap], claimed))
        # An orphaned put that a complete filler lacks came from a freed page.
        for piece in held.between(gap.low, gap.high):
            if piece.key_size == 18 or not ranges.contains(parts, piece.first):
                offered.setdefault(piece.first, piece)
        held.remove(gap.low, gap.high)
        for piece in offered.values():
            added.add(piece)
        covered += parts
    spool.flush()
    held.extend(added)
    remains.gaps = ranges.subtract(remains.gaps, covered)


def _write(remains: DbRemains, output: BinaryIO, names: list[str], advance: Callable[[int], None]) -> SalvageResult:
    ledger = Ledger(remains.tree, remains.gaps)
    counts: Counter[str] = Counter()

    def load(piece: pieces.Piece) -> bytes:
        raw = remains.load(piece)
        for start, middle, end in (pages.elements(raw) or ()) if piece.elements else [(0, piece.key_size, len(raw))]:
            ledger.add(raw, start, middle, end)
        counts[names[piece.origin]] += piece.elements or 1
        advance(len(raw))
        return raw

    meta = dict(remains.buckets["meta"])
    if not remains.consistent_index and any(meta.get(b"consistent_index", b"")):
        del meta[b"consistent_index"]  # the records may be ahead of it
    sha256 = writer.write(output, remains.file.page_size, remains.tree.pieces, load, {**remains.buckets, "meta": meta})
    missing, stale, resurrected = ledger.doubts()
    leases = {int.from_bytes(key, "big", signed=True) for key in remains.buckets["lease"]}
    compact = max(main_of(meta.get(key, b"")) for key in (b"finishedCompactRev", b"scheduledCompactRev"))
    revision = max(main_of(remains.tree.pieces.last), compact, 1)
    return SalvageResult(
        revision=revision,
        compact_revision=compact,
        consistent_index=remains.consistent_index,
        term=remains.term,
        size=output.tell(),
        sha256=sha256,
        records=dict(counts),
        live_keys=len(ledger.live),
        damage=tuple(PageDamage(*entry) for entry in sorted(remains.damage.items())),
        gaps=tuple(remains.gaps),
        missing_keys=missing,
        stale_keys=stale,
        resurrected_keys=resurrected,
        unverified_keys=tuple(sorted(ledger.unverified)),
        withheld_records=remains.withheld(),
        buckets=remains.states,
        lost_leases=tuple(sorted(set(ledger.leases.values()) - leases)),
        auth_enabled=_auth_enabled(remains),
        root_user_lost=bool(_auth_enabled(remains)) and b"root" not in remains.buckets["authUsers"],
        rolled_back=remains.basis.rolled_back,
        newest_revision_seen=max(remains.newest_seen, revision),
        checksum_mismatch=remains.checksum_mismatch,
        checksum_unconfirmed=remains.checksum_unconfirmed,
    )


def _auth_enabled(remains: DbRemains) -> bool | None:
    if remains.buckets["auth"].get(b"authEnabled") == b"\x01":
        return True
    may_have_root = b"root" in remains.buckets["authUsers"] or not remains.states["authUsers"].exact
    commit_lost = remains.basis.rolled_back or remains.basis.tail_disputed
    could_be_enabled = remains.auth_seen or (commit_lost and may_have_root)
    return False if remains.states["auth"].exact and not could_be_enabled else None
