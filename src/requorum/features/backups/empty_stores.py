"""Notice when a store is empty by accident: a mount is missing, or a path is mistyped.

An empty store cannot say that it ever had backups, so this machine remembers the newest one that it saw in each.
"""

import contextlib
import difflib
import os
import posixpath
from collections.abc import Collection, Iterator
from pathlib import Path

from requorum.base.messages.reasons import Reason
from requorum.base.runtime.state import default_store_directory, file_key, state_directory
from requorum.base.shell import shellwords
from requorum.features.backups import catalog, readme
from requorum.features.backups.stores.base import Missing, Store, StoreError
from requorum.hosts.system import files

_MAX_CANDIDATES = 5
_GONE = " gone"


def observe(store: Store, cluster: str, ids: Collection[str]) -> list[Reason]:
    """Remember the ``ids`` of a cluster's complete backups in a store. Return a warning if earlier ones are gone.

    The warning lasts until one of those is back. Otherwise the next backup to an empty mount point would end it.

    The callers are ``check``, ``shutdown``, and ``backup create``, ``copy``, ``list``, ``show``, ``get``, ``probe``,
    ``pin``, ``unpin`` and ``delete``, as well as the archiver.
    """
    if not cluster or Path(store.url) == default_store_directory():  # the default store has no mount
        return []
    record, recorded = _record(store, cluster), ""
    with contextlib.suppress(OSError):
        recorded = record.read_text(errors="replace")
    seen = recorded.removesuffix(_GONE)
    # An ID's suffix is random, so it does not order two backups of the same second.
    all_later = seen not in ids and all(it.partition("-")[0] >= seen.partition("-")[0] for it in ids)
    is_gone = bool(seen) and (not ids or (recorded.endswith(_GONE) and all_later))
    if (text := seen + _GONE if is_gone else max(ids, default="")) != recorded:
        with contextlib.suppress(OSError):
            files.make_dir(record.parent)
            record.write_text(text)
    if not is_gone:
        return []
    text = (
        f"{store.url} had backups of {cluster} up to {seen}, and they are gone; check its mount and its path, or, if "
        f"they were removed on purpose, run `{shellwords.join(['rm', record])}`"
    )
    return [Reason(code="backups-gone", subject=store.url, text=text)]


def is_missing(store: Store) -> bool:
    """Return whether a store's directory is known not to exist. The default store has none until its first backup."""
    try:
        store.directories()
    except StoreError as err:
        return isinstance(err, Missing) and Path(store.url) != default_store_directory()
    return False


def had_backups(store: Store, cluster: str) -> bool:
    """Return whether this machine has seen backups of a cluster in a store."""
    return os.path.exists(_record(store, cluster))


def forget(store: Store, cluster: str) -> None:
    """Record that a store's backups were removed on purpose."""
    with contextlib.suppress(OSError):
        _record(store, cluster).unlink()


def suggest_other(store: Store, cluster: str, known: Collection[str]) -> str:
    """Return a note about a store in, above or beside ``store`` that has the cluster's backups, or an empty string.

    Without ``cluster``, any store counts. The URLs in ``known`` do not.
    """
    for other in _nearby(store):
        with contextlib.suppress(StoreError):
            if other.url not in known and _has_backups(other, cluster):
                backups = f"backups of {cluster}" if cluster else "backups"
                return f"{other.url} has {backups}; if that is the store you meant, use it instead of {store.url}"
    return ""


def _nearby(store: Store) -> Iterator[Store]:
    with contextlib.suppress(StoreError):
        yield from filter(None, map(store.relative, store.directories()[:_MAX_CANDIDATES]))
    if parent := store.relative(os.pardir):
        yield parent
        with contextlib.suppress(StoreError):
            name = posixpath.basename(store.url.rstrip("/"))
            others = [other for other in parent.directories() if other != name]
            yield from filter(None, map(parent.relative, difflib.get_close_matches(name, others, _MAX_CANDIDATES, 0)))


def _has_backups(store: Store, cluster: str) -> bool:
    """Read the README first, so that no unrelated directory is listed."""
    is_store = next(store.get(readme.NAME), b"").startswith(readme.TITLE.encode())
    return is_store and (not cluster or any(entry.complete for entry in catalog.list_entries(store, cluster)))


def _record(store: Store, cluster: str) -> Path:
    return state_directory().absolute() / "seen-backups" / file_key(store.url, store.server, cluster)
