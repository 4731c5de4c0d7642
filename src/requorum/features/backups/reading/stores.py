"""List and download stored backups, without letting a store hold up a recovery.

Every request runs in a daemon thread with a deadline, because even a directory can hang. A store that fails slowly is
not asked again by the same :class:`requorum.survey.datafiles.files.DataFiles`.
"""

import contextlib
import io
import os
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO, TYPE_CHECKING, TypeVar

from requorum.base.errors import RequorumError, UsageError
from requorum.base.runtime.state import state_directory
from requorum.base.serialization.times import timestamp
from requorum.etcd import datadir
from requorum.features.backups import catalog
from requorum.features.backups.archive import layout
from requorum.features.backups.archive.layout import Piece
from requorum.features.backups.catalog import Entry, StoredBackup
from requorum.features.backups.stores.base import Missing, Store, StoredObject, StoreError
from requorum.features.backups.stores.opening import open_stores
from requorum.features.backups.timelines import records
from requorum.features.backups.timelines.history import History, read_history
from requorum.features.backups.timelines.listing import Listing
from requorum.hosts.connection import Connections
from requorum.hosts.parallel import call_with_timeout, parallel_map
from requorum.inventory import signers
from requorum.inventory.backups import StoreSettings
from requorum.reports.backup_manifest import BackupFile
from requorum.survey.datafiles.failures import CannotUnpack
from requorum.survey.datafiles.unpacking import age
from requorum.survey.datafiles.workspace import Workspace
from requorum.survey.evidence.backup_ids import id_time
from requorum.survey.evidence.cluster_identity import parse_id
from requorum.survey.evidence.packing import Packing
from requorum.survey.evidence.stores import StoreProblem

if TYPE_CHECKING:
    from requorum.features.backups.archive.shipments import Header
    from requorum.features.backups.host_archive import Saved
    from requorum.survey.datafiles.unpacking.backup import Content

T = TypeVar("T")

WAIT_VARIABLE = "REQUORUM_STORE_WAIT"
WAIT_SECONDS = 4
LAST_COPY_PATIENCE = 4
"""How many times longer a download may stall if no other store has the backup."""
NEWEST, SAMPLES = 32, 8
"""The number of manifests to read by ID, and the number to add from all ages."""
MAX_WITH_SECRETS = 500
_SLOW_SECONDS = 0.5


@dataclass(slots=True)
class Client:
    """One store. ``problem`` is its last failure, and ``abandoned`` is set if that failure took long.

    ``listed`` stays set for as long as every request other than a download is answered.
    """

    settings: StoreSettings
    connections: Connections | None = None
    listings: dict[str, Listing] = field(default_factory=dict)
    problem: str = ""
    abandoned: bool = False
    stalled: bool = False
    listed: bool = True

    @property
    def has_signers(self) -> bool:
        """Whether the store's objects need signatures. Raises UsageError."""
        return signers.with_environment(self.settings.signing) is not None

    def ask(self, request: Callable[[Store], T]) -> T | None:
        """Return the result of a request, or record the problem and return None."""
        if self.abandoned:
            self.listed = False
            return None
        began, seconds = time.monotonic(), wait_seconds()
        try:
            with open_stores([self.settings], self.connections, quick=seconds <= WAIT_SECONDS) as (store,):
                return call_with_timeout(lambda: request(store), seconds)
        except (RequorumError, OSError) as err:
            self.fail(err, slow=time.monotonic() - began > _SLOW_SECONDS)
            self.listed = False
            return None

    def forget(self) -> None:
        """List the store again at the next request, unless it failed slowly."""
        if not self.abandoned:
            self.listings, self.problem, self.listed = {}, "", True

    def fail(self, err: Exception, *, slow: bool) -> None:
        """Record a failure."""
        text = err.message if isinstance(err, RequorumError) else str(err)
        advice = f" (if it is only slow, set {WAIT_VARIABLE}=60)" if slow else ""
        self.problem, self.abandoned = text.removeprefix(f"{self.settings.url}: ") + advice, slow

    def listing(self, name: str) -> Listing:
        """List a cluster's backups once, and read the likely manifests. After a failure, the result is partial."""
        if name not in self.listings:
            partial = Listing()
            self.ask(lambda store: self._list(store, name, partial))
            self.listings[name] = replace(partial, loaded=partial.loaded.copy())
        return self.listings[name]

    def _list(self, store: Store, name: str, listing: Listing) -> None:
        def load(entry: Entry) -> None:
            if not self.abandoned:
                listing.loaded[entry.id] = catalog.load(entry)

        listing.objects = objects = _list_objects(store, name)
        listed, listing.pieces = catalog.entries_in(store, objects), layout.pieces_in(objects)
        listing.entries = [entry for entry in listed if entry.complete or entry.snapshot_name]
        listing.records = records.read_all(store, objects)
        listing.loaded |= {
            entry.id: catalog.load(entry) for entry in listing.entries if entry.unsigned or not entry.complete
        }
        entries = listing.trusted
        likely = (*listing.likely_latest(NEWEST // 2), *entries[:NEWEST], *entries[:: -(len(entries) // SAMPLES + 1)])
        parallel_map(load, {entry.id: entry for entry in likely}.values(), limit=catalog.PARALLEL_READS)

    def copy_of(self, path: str) -> StoredBackup | None:
        """Return this store's copy of a backup, if it has one."""
        name, _, backup_id = path.partition("/")
        listing = self.listing(name)
        unread = [entry for entry in listing.entries if entry.id == backup_id and entry.id not in listing.loaded]
        if unread and (copy := self.ask(lambda store: catalog.load(replace(unread[0], store=store)))):
            listing.loaded[backup_id] = copy
        return listing.loaded.get(backup_id)


def _list_entries(store: Store) -> list[Entry]:
    return catalog.entries_in(store, _list_objects(store, ""))


def _list_objects(store: Store, name: str) -> list[StoredObject]:
    if store.url.startswith("/") and not os.path.isdir(store.url):
        raise RequorumError("the directory does not exist")  # it may not be mounted
    if store.url.startswith("/") and not Path(store.url).is_relative_to(state_directory().absolute()):
        with contextlib.suppress(OSError):  # the listing reports it
            if not os.listdir(store.url):
                raise RequorumError("the directory is empty, as a mount point without its disk would be")
    objects = store.objects(name)
    if not objects and not store.url.startswith(("/", "s3:")) and _has_nothing(store):
        raise RequorumError("the directory is missing or empty, as it would be without its disk")
    return objects


def _has_nothing(store: Store) -> bool:
    with contextlib.suppress(StoreError):  # the listing tells a missing directory from a failure
        if store.directories():
            return False
    return not store.objects()


class Stores:
    """Some stores, which are asked in parallel."""

    def __init__(self, clients: Sequence[Client]) -> None:
        self.has_signers = any(client.has_signers for client in clients)
        self._clients = [client for client in clients if client.has_signers == self.has_signers]

    def download(self, path: str, identities: Sequence[Path], workspace: Workspace, *, named: bool = True) -> "Content":
        """Download and unpack the backup ``NAME/ID``. Only a ``named`` one may be unsigned. Raises CannotUnpack."""
        from requorum.survey.datafiles.unpacking import backup, layers  # imported late, because few surveys download

        file, written, origin = _fetch(self._clients, path, identities, workspace, named=named)
        content = backup.arrange(layers.Unpacker(workspace, identities).unpack(file), written, workspace)[0]
        packing = replace(
            content.packing,
            url=origin.url,
            cluster_id=origin.cluster_id,
            request_id=origin.request_id,
            taken=origin.taken,
            timeline=origin.timeline,
            unsigned=origin.unsigned,
        )
        return replace(content, packing=packing)

    def download_archive(
        self, backup: str, last: int, after: int, identities: Sequence[Path], workspace: Workspace
    ) -> "Content":
        """Fetch archived entries; see :func:`requorum.survey.evidence.stores.archive_path`. Raises CannotUnpack."""
        from requorum.features.backups.reading import archived  # imported late, because few surveys download
        from requorum.survey.datafiles.unpacking.backup import Content

        name, _, backup_id = backup.partition("/")
        parallel_map(lambda client: client.copy_of(backup), self._clients)
        history = self.history(name)
        base = None if after else history.backup(backup_id)
        if base:
            spans = [*filter(None, [history.span_after(base)]), *history.spans_with(base)]
        else:
            spans = [span for span in history.spans if after and span.series.base == backup_id]
        if not spans:
            advice = "add `--store URL` or `-i INVENTORY` for a store that has it"
            raise CannotUnpack("store-failed", "no store that can be read has this WAL archive", advice)
        with self._opened() as opened:
            start = base.manifest if base else after
            found, log = archived.unpack(opened, spans[0].series, start, last, identities, workspace)
        # An object that is listed in a store that has failed since is not missing.
        failed = [it for it in self._clients if not it.listed and it.listing(name).pieces]
        if found.problem and failed:
            raise CannotUnpack("store-failed", f"{failed[0].settings.url}: {failed[0].problem}", "repair the store")
        paths = datadir.layout_of(str(workspace.root), inner="")
        packing = Packing(layers=("age", "zstd"))
        return Content(
            layout=paths, has_db=False, has_wal=found.last > found.after, packing=packing, archived=found, log=log
        )

    def history(self, name: str, rolled_back: Iterable[int] = ()) -> History:
        """Return a cluster's history in all stores together. See :func:`read_history`."""
        return read_history(self._listings(name), rolled_back)

    def headers(self, piece: Piece) -> "list[Header]":
        """Return the headers of an archived object, from any store that has it intact. Raises StoreError."""
        from requorum.features.backups.archive import shipments

        failures = []
        with self._opened() as opened:
            for store in opened:
                try:
                    return [shipment.header for shipment in shipments.read(store, piece)]
                except StoreError as err:
                    failures.append(err)
        failure = min(failures, key=lambda err: isinstance(err, Missing))
        failure.hint = failure.advice or "repeat the command, because an archiver may have merged the object"
        raise failure

    def _opened(self) -> contextlib.AbstractContextManager[list[Store]]:
        clients = sorted((it for it in self._clients if it.listed), key=lambda it: it.settings.url[0] != "/")
        return open_stores([client.settings for client in clients], clients[0].connections if clients else None)

    def load_around(self, name: str, time: float) -> None:
        """Also read the manifests of the last backups before a Unix time, which may be too old for the listing."""
        for client in self._clients:
            earlier = [entry for entry in client.listing(name).trusted if id_time(entry.id) <= time]
            parallel_map(client.copy_of, [*map(path_of, earlier[:SAMPLES])], limit=catalog.PARALLEL_READS)

    def secrets(self, path: str, identities: Sequence[Path], workspace: Workspace) -> "dict[str, Saved]":
        """Return the entries of the secrets.tar of the backup ``NAME/ID``. Raises CannotUnpack."""
        from requorum.features.backups import host_archive  # these are slow to import
        from requorum.features.backups.reading import stored_copy

        packed = _fetch(self._clients, path, identities, workspace, "secrets")[0]
        raw = bytearray()
        for block in stored_copy.plain_blocks(packed, identities, workspace, encrypted=True):
            raw += block
            if len(raw) > host_archive.MAX_BYTES:
                break
        try:
            return host_archive.read(io.BytesIO(raw))
        except ValueError as err:
            raise CannotUnpack("archive-damaged", f"secrets.tar {err}", "use another backup") from err

    def load_with_secrets(self, name: str) -> None:
        """Also read the manifests of the older backups that have keys, one of which may be a host's last copy."""
        for client in self._clients:
            entries = [
                it for it in client.listing(name).trusted if any(key.startswith("secrets.") for key in it.objects)
            ]
            paths = [*map(path_of, entries[:MAX_WITH_SECRETS])]
            parallel_map(client.copy_of, paths, limit=catalog.PARALLEL_READS)

    def peer_urls_in(self, path: str) -> dict[int, tuple[str, ...]]:
        """Return each member's peer URLs by its ID, as the manifest of the backup ``NAME/ID`` has them."""
        manifest = next((copy.manifest for it in self._clients if (copy := it.copy_of(path)) and copy.manifest), None)
        return {parse_id(member.id): member.peer_urls for member in manifest.members} if manifest else {}

    def vouches_for(self, path: str) -> bool:
        """Return whether the backup ``NAME/ID`` has a valid signature, or needs none."""
        return not self.has_signers or any((copy := it.copy_of(path)) and copy.manifest for it in self._clients)

    def paths(self, name: str) -> set[str]:
        """Return the paths of all of a cluster's backups."""
        return {path_of(entry) for listing in self._listings(name) for entry in listing.entries}

    def all_paths(self, *, with_unsigned: bool = True) -> set[str]:
        """Return the paths of the backups of every cluster."""
        listed = parallel_map(lambda client: client.ask(_list_entries) or [], self._clients)
        return {
            path_of(entry)
            for entries in listed
            for entry in entries
            if entry.complete and (with_unsigned or not entry.unsigned)
        }

    def _listings(self, name: str) -> list[Listing]:
        return parallel_map(lambda client: client.listing(name), self._clients)

    @property
    def unavailable(self) -> list[str]:
        """The URLs of the stores that timed out, and of the directories that failed and may not be mounted."""
        failed = [client for client in self._clients if client.problem]
        return [client.settings.url for client in failed if client.abandoned or client.settings.url.startswith("/")]

    @property
    def failures(self) -> tuple[StoreProblem, ...]:
        """The stores that have failed so far."""
        return tuple(
            StoreProblem(subject=item.settings.url, text=item.problem, listed=item.listed)
            for item in self._clients
            if item.problem
        )


def path_of(entry: Entry) -> str:
    """Return the path that names a stored backup in surveys and plans."""
    return f"{entry.cluster}/{entry.id}"


def _fetch(
    clients: Sequence[Client],
    path: str,
    identities: Sequence[Path],
    workspace: Workspace,
    role: str = "snapshot",
    *,
    named: bool = False,
) -> tuple[IO[bytes], float, Packing]:
    """Download the first intact copy of a file, and return it with the backup's time and origin. Raises CannotUnpack.

    Nothing is downloaded if the manifest shows that ``identities`` cannot decrypt the backup. A copy without a manifest
    is tried last; the checksums inside the file still reveal any damage.
    """
    from requorum.features.backups.reading import stored_copy  # imported late, because few surveys download

    clients = sorted(clients, key=lambda client: (bool(client.problem), client.settings.url[0] != "/"))
    found = parallel_map(lambda client: client.copy_of(path), clients)
    copies = [(client, copy) for client, copy in zip(clients, found, strict=True) if copy]
    # With signers, a copy without a manifest may be forged, so it never replaces one that is signed.
    if copies and clients[0].has_signers and (not named or any(copy.manifest for _, copy in copies)):
        copies = [(client, copy) for client, copy in copies if copy.manifest]
        if not copies:
            raise CannotUnpack("archive-damaged", "the backup has no valid signature", "use another backup")
    if role != "snapshot":  # only a manifest names such a file
        copies = [(client, copy) for client, copy in copies if _described(copy, role)]
    damage = [f"{client.settings.url}: {copy.snapshot_problem}" for client, copy in copies if copy.snapshot_problem]
    usable = [(client, copy) for client, copy in copies if not copy.snapshot_problem]
    usable.sort(key=lambda pair: pair[1].manifest is None)
    for client, copy in usable:
        manifest, entry = copy.manifest, copy.entry
        if manifest and manifest.recipients:
            age.require_identity(manifest.recipients, identities)
        if client.stalled:
            continue
        seconds = wait_seconds() * (LAST_COPY_PATIENCE if client is usable[-1][0] else 1)
        try:
            with open_stores([client.settings], client.connections) as (store,):
                reopened = replace(copy, entry=replace(entry, store=store))
                file = stored_copy.download(reopened, _described(copy, role), workspace, stall_seconds=seconds)
        except (Missing, catalog.Altered) as err:
            damage.append(err.message)
        except (RequorumError, TimeoutError) as err:
            client.stalled = isinstance(err, TimeoutError)
            client.fail(err, slow=client.stalled or client.abandoned)
        else:
            if manifest is None:
                url = f"{client.settings.url}/{entry.key(entry.snapshot_name)}"
                return file, id_time(entry.id), Packing(url=url, unsigned=client.has_signers)
            url, written = f"{client.settings.url}/{entry.key(manifest.snapshot.name)}", timestamp(manifest.time)
            taken = int(min(written, entry.arrival))
            origin = Packing(url=url, cluster_id=manifest.cluster_id, request_id=manifest.request_id, taken=taken)
            return file, written, replace(origin, timeline=manifest.timeline)
    if copies and len(damage) == len(copies):
        raise CannotUnpack("archive-damaged", f"the backup is damaged: {'; '.join(damage)}", "use another backup")
    advice = "add `--store URL` or `-i INVENTORY` for a store that has it"
    if failures := [f"{client.settings.url}: {client.problem}" for client in clients if client.problem]:
        problem = f"cannot download the backup: {'; '.join([*damage, *failures])}"
        raise CannotUnpack("store-failed", problem, f"repair the store, or {advice}")
    raise CannotUnpack("absent", "no known store has this backup", advice)


def _described(copy: StoredBackup, role: str) -> BackupFile | None:
    return next((file for file in copy.manifest.files if file.role == role), None) if copy.manifest else None


def wait_seconds() -> int:
    """Return how long a command that does not depend on the stores waits for one."""
    text = os.environ.get(WAIT_VARIABLE) or str(WAIT_SECONDS)
    if not (text.isdecimal() and len(text) < 7 and int(text)):
        raise UsageError(f"invalid {WAIT_VARIABLE} {text!r}; use a number of seconds, such as 60")
    return int(text)
