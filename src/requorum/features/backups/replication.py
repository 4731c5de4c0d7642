"""Decide which backups another store may receive, and copy their files, timelines and WAL archive.

The sources are only read. A copy's manifest is written last, after its files were read back, so an interrupted copy is
an incomplete backup that the next run finishes. Signatures are copied before their objects, so no key is needed.
"""

import contextlib
import functools
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from requorum.base.errors import Refused
from requorum.features.backups import catalog, publish, selection
from requorum.features.backups.archive import layout, shipments
from requorum.features.backups.archive.layout import Piece, Series, Span
from requorum.features.backups.catalog import Entry, StoredBackup
from requorum.features.backups.selection import Backup
from requorum.features.backups.stores import signatures, signed
from requorum.features.backups.stores.base import Missing, Store, StoreError, put_retrying, take
from requorum.features.backups.timelines.history import History
from requorum.features.backups.timelines.listing import Listing

UNCHANGED = "nothing was copied"
_RELISTS = 3
_MAX_SIGNATURE_BYTES = 4096


def of_same_cluster(
    ours: Sequence[Backup], theirs: Sequence[Backup], both: History, destination: Store
) -> list[Backup]:
    """Return the backups whose cluster the destination has, or all if it is empty. Raises Refused if there is none.

    A cluster that is recorded to have replaced the destination's counts as the same.
    """
    same = [
        a
        for a in ours
        if not theirs
        or any(both.same_cluster(a, b) or (both.outranks(a, b) and not both.is_given_up(b)) for b in theirs)
    ]
    if not same:
        raise Refused(
            f"{destination.url}: the backups named {theirs[0].manifest.cluster} are of another cluster",
            code="store-other-cluster",
            changed=UNCHANGED,
            hint="copy to another directory or prefix",
        )
    return same


def would_displace(backup: Backup, latest: Backup, both: History) -> bool:
    """Return whether ``backup`` is older than a store's ``latest``, and only its revision puts it before that."""
    if backup.taken >= latest.taken or selection.taken_together(backup, latest) or both.outranks(backup, latest):
        return False
    if backup.manifest.timeline and backup.stored >= latest.stored:
        return False  # its writer's clock was behind
    ids = [other.id for other in both.backups]
    return ids.index(backup.id) < ids.index(latest.id)


def copy_records(sources: Mapping[Store, Listing], present: Listing, destination: Store) -> None:
    """Copy the timeline records, before any backup that they put in order. Raises StoreError."""
    have = {stored.key for stored in present.records if not stored.problem}
    wanted = {it.key: it.raw for listing in sources.values() for it in listing.records if not it.problem}
    copy_signatures(sources, wanted.keys() - have, present, destination)
    for key in sorted(wanted.keys() - have):
        put_retrying(signed.unchecked(destination), key, functools.partial(list, [wanted[key]]))


def copy_signatures(
    sources: Mapping[Store, Listing], keys: Iterable[str], present: Listing, destination: Store
) -> bool:
    """Copy the signatures that some objects lack in the destination. Return whether there were any."""
    have, subjects = {stored.key for stored in present.objects}, {*keys}
    listed = {stored.key: store for store, listing in sources.items() for stored in listing.objects}
    lacking = [key for key in listed.keys() - have if signatures.subject_of(key) in subjects]
    for key in lacking:
        with contextlib.suppress(Missing):  # it was deleted with its object
            _copy_signature(listed[key], key, destination)
    return bool(lacking)


def _copy_signature(source: Store, key: str, destination: Store) -> None:
    content = take(source.get(key), _MAX_SIGNATURE_BYTES)
    put_retrying(destination, key, lambda: [content])


def copy_archive(
    sources: Sequence[Store], history: History, backups: Sequence[Backup], destination: Store
) -> tuple[int, list[StoreError]]:
    """Copy the shipments that continue some backups. Return how many objects were copied, and the damage found.

    Raises StoreError if a store fails.
    """
    starts: dict[Series, int] = {}
    for backup in backups:
        for span in history.spans_with(backup):
            starts[span.series] = min(starts.get(span.series, backup.manifest.index), backup.manifest.index)
    count, damage = 0, []
    for series in dict.fromkeys(span.series for span in history.spans if span.series in starts):
        for _ in range(_RELISTS):  # an archiver may merge objects after they were listed
            copied, errors = _copy_series(sources, series, starts[series] - layout.OVERLAP, destination)
            count += copied
            if not any(isinstance(err, Missing) for err in errors):
                break
        damage += errors
    return count, damage


def _copy_series(
    sources: Sequence[Store], series: Series, first: int, destination: Store
) -> tuple[int, list[StoreError]]:
    directory = series.key("").rstrip("/")
    present = layout.spans_of(layout.pieces_in(destination.objects(directory)))
    listed = [(piece, store) for store in sources for piece in layout.pieces_in(store.objects(directory))]
    copied: set[str] = set()
    errors: dict[str, StoreError] = {}
    for piece, store in sorted(listed, key=lambda pair: layout.order(pair[0])):
        if piece.last < first or piece.key in copied or any(_covers(span, piece) for span in present):
            continue
        try:
            for key in piece.signatures:
                _copy_signature(store, key, destination)
            put_retrying(
                signed.unchecked(destination), piece.key, functools.partial(shipments.checked_chunks, store, piece)
            )
        except (Missing, catalog.Altered) as err:
            errors[piece.key] = err
            continue
        for _ in shipments.read(destination, piece):
            pass
        if not copied and not present:
            with contextlib.suppress(Missing):
                destination.put(series.key(layout.STARTED), [f"{layout.read_cause(store, series)}\n".encode()])
        copied.add(piece.key)
    return len(copied), [err for key, err in errors.items() if key not in copied]


def _covers(span: Span, piece: Piece) -> bool:
    """Each store merges its own objects, so entries are compared instead of names."""
    is_later = piece.last == span.last and piece.until > max(other.until for other in span.pieces)
    return span.first <= piece.first and piece.last <= span.last and not is_later


def copy_files(source: StoredBackup, destination: Store, *, pinned: bool) -> None:
    """Copy a backup's files and records to ``destination``. Raises StoreError."""
    assert source.manifest
    entry = Entry(store=destination, cluster=source.entry.cluster, id=source.entry.id, objects={})
    trusted = sorted(name for name, stored in source.entry.objects.items() if not stored.unsigned)
    names = [*filter(catalog.is_verification, trusted), catalog.MANIFEST]
    records = {name: catalog.read_record(source.entry, name) for name in names}  # with any fields of a newer requorum
    publish.ensure_readme(destination)
    for file in source.manifest.files:
        put_retrying(destination, entry.key(file.name), functools.partial(catalog.checked_chunks, source, file))
    catalog.check_all_files(replace(source, entry=entry), source.manifest)
    catalog.write_sums(entry, source.manifest)
    catalog.write_arrival(entry, source.entry)
    if pinned:
        catalog.write_pin(entry)
    for name in source.entry.objects:
        if signatures.subject_of(name) in records:
            _copy_signature(source.entry.store, entry.key(name), destination)
    for name, raw in records.items():
        if raw is None:
            raise Missing(f"{source.entry.store.url}: {source.entry.id} was deleted during the copy")
        signed.unchecked(destination).put(entry.key(name), [raw])
