"""Write the remains of a db as a snapshot, and describe it."""

import errno
import tempfile
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO

from requorum.salvage.model import PageDamage, SalvageResult, main_of
from requorum.salvage.read import pages, pieces
from requorum.salvage.read.remains import DbRemains
from requorum.salvage.write import writer
from requorum.salvage.write.ledger import Ledger


def write_snapshot(
    remains: DbRemains, target: Path, advance: Callable[[int], object] = lambda _: None, *, lacks_records: bool = False
) -> SalvageResult:
    """Write ``remains`` to ``target``, with mode 0600 and a SHA-256 trailer. The caller must sync it to keep it.

    ``advance`` receives the number of bytes read. ``lacks_records`` marks the file, so that a restore keeps the disks
    that it replaces. Raises OSError if ``target`` cannot be written, or if the db has changed or has too many bad
    sectors. ``target`` is unchanged then.
    """
    fd, partial = tempfile.mkstemp(dir=target.parent, prefix=f".{target.name}.", suffix=".part")
    try:
        with open(fd, "wb") as output:
            result = _write(remains, output, advance, lacks_records=lacks_records)
        if remains.file.has_changed():
            raise OSError(errno.EBUSY, "the db changed during the salvage")
        Path(partial).replace(target)
    finally:
        Path(partial).unlink(missing_ok=True)
    return result


def _write(
    remains: DbRemains, output: BinaryIO, advance: Callable[[int], object], *, lacks_records: bool
) -> SalvageResult:
    ledger = Ledger(remains.tree, remains.gaps)
    counts: Counter[str] = Counter()

    def load(piece: pieces.Piece) -> bytes:
        raw = remains.load(piece)
        for start, middle, end in (pages.elements(raw) or ()) if piece.elements else [(0, piece.key_size, len(raw))]:
            ledger.add(raw, start, middle, end)
        counts[remains.origins[piece.origin]] += piece.elements or 1
        advance(len(raw))
        return raw

    meta = dict(remains.buckets["meta"])
    if not remains.consistent_index and any(meta.get(b"consistent_index", b"")):
        del meta[b"consistent_index"]  # the records may be ahead of it
    sha256 = writer.write(
        output,
        remains.file.page_size,
        remains.tree.pieces,
        load,
        {**remains.buckets, "meta": meta},
        lacks_records=lacks_records,
    )
    missing, stale, resurrected = ledger.doubts()
    leases = {int.from_bytes(key, "big", signed=True) for key in remains.buckets["lease"]}
    compact = max(main_of(meta.get(key, b"")) for key in (b"finishedCompactRev", b"scheduledCompactRev"))
    revision = max(main_of(remains.last_key), compact, 1)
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
        has_valid_checksum=remains.has_valid_checksum,
        committed_revision=remains.basis.committed_revision,
        named_keys=ledger.named_keys(),
        lacked_records=remains.file.has_loss_mark,
    )


def _auth_enabled(remains: DbRemains) -> bool | None:
    if remains.buckets["auth"].get(b"authEnabled") == b"\x01":
        return True
    may_have_root = b"root" in remains.buckets["authUsers"] or not remains.states["authUsers"].exact
    commit_lost = remains.basis.rolled_back or remains.basis.tail_disputed
    could_be_enabled = remains.auth_seen or (commit_lost and may_have_root)
    return False if remains.states["auth"].exact and not could_be_enabled else None
