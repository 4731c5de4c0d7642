"""Copy a shutdown's snapshot to the configured stores, after etcd has stopped and before the hosts power off."""

import contextlib
import math
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.messages.phrases import format_duration
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.etcd.mvcc import dbfile
from requorum.features.backups import catalog, empty_stores, packing, publish, spool
from requorum.features.backups.commands import (
    admission,
    describe,
    encryption_keys,
    host_files,
    members,
    trial_restore,
    wal_requests,
)
from requorum.features.backups.commands.members import Member
from requorum.features.backups.stores import signed
from requorum.features.backups.stores.base import CHUNK_BYTES, Denied, Store, StoreError
from requorum.features.backups.stores.opening import open_stores
from requorum.features.backups.timelines.recording import Admitted
from requorum.hosts import activity
from requorum.hosts.connection import LocalConnection
from requorum.hosts.parallel import Task, call_with_timeout, parallel_map
from requorum.inventory.backups import StoreSettings
from requorum.operations.hosts import ClusterAccess
from requorum.plans.model import Plan
from requorum.reports.backup_manifest import Manifest, Verification
from requorum.reports.power import Shutdown, ShutdownBackup
from requorum.survey.evidence.shutdown_record import ShutdownRecord
from requorum.survey.member.endpoint import Endpoint

MAX_SECONDS = 600.0
MIN_SECONDS = 3.0
RESERVED_SECONDS = 10.0
ADMISSION_SECONDS = 6.0


class ShutdownUpload:
    """One cluster's upload. Create it just before the shutdown, because it identifies the cluster in the background."""

    def __init__(self, access: ClusterAccess, plan: Plan, clients: Sequence[Endpoint]) -> None:
        self._access, self._plan, self._settings = access, plan, access.inventory.backups
        self._clients = clients
        self._stopped = threading.Event()
        self._stores: dict[StoreSettings, _WatchedStore] = {}
        self._errors: dict[StoreSettings, str] = {}
        self._places: dict[str, Admitted] = {}
        self._warnings: list[Reason] = []
        self._verification: Verification | None = None
        self._identity = Task(self._identify, daemon=True)
        self._archives = Task(self._collect, daemon=True)  # stopping a static pod moves its manifest

    def run(self, report: Shutdown, deadline: float) -> Shutdown:
        """Upload the snapshot, and add the result to the report. Every failure becomes a warning.

        The upload gets less than half of the time until ``deadline``, which is on the monotonic clock.
        """
        seconds = min((deadline - time.monotonic() - RESERVED_SECONDS) / 2, MAX_SECONDS)
        if obstacle := self._obstacle(report, seconds):
            text = f"nothing was copied to the backup stores: {obstacle}"
            return add_warnings(report, Reason(code="backup-not-stored", text=text))
        record, cause = report.certificate, ""
        assert record is not None
        try:
            self._access.where.tell(f"copying the snapshot to the backup stores (at most {format_duration(seconds)})")
            with spool.open_spool() as directory:
                path = directory / "snapshot"
                call_with_timeout(lambda: self._upload(record, path, verify=math.isinf(deadline)), seconds)
        except Exception as err:  # nothing may keep the hosts from powering off
            cause = str(err) or type(err).__name__
        finally:
            self._stopped.set()
        return self._add_result(report, cause)

    def _obstacle(self, report: Shutdown, seconds: float) -> str:
        record = report.certificate
        if self._settings.problem:
            return self._settings.problem
        if record is None or any(reason.code == "shutdown-cut-short" for reason in report.warning_reasons):
            return "the shutdown was cut short"
        if not record.snapshots:
            return "no snapshot was saved"
        if not record.hash:
            return "the members were not confirmed to have the same data"
        return "not enough time was left" if seconds < MIN_SECONDS else ""

    def _identify(self) -> tuple[Member, Manifest]:
        speaker, name = self._plan.speaker, self._access.inventory.backup_name
        if not (clients := sorted(self._clients, key=lambda client: client.host.name != speaker.host)):
            raise RequorumError("no serving member has etcdctl")
        source = members.query(clients[0])
        draft = describe.draft(name, source, describe.list_peers(source), (), self._settings.recipients)
        hosts = {member.name: member.host for member in self._plan.members}
        listed = tuple(replace(member, host=hosts.get(member.name, "")) for member in draft.members)
        return source, replace(draft, members=listed)

    def _upload(self, record: ShutdownRecord, path: Path, *, verify: bool) -> None:
        source, draft = self._identity.result()
        final = replace(draft, revision=record.revision)
        parallel_map(lambda settings: self._admit(settings, final, source), self._settings.stores)
        if not (admitted := [settings for settings in self._settings.stores if settings not in self._errors]):
            return
        host = source.client.host.name
        remote = next(copy.removeprefix(f"{host}:") for copy in record.snapshots if copy.startswith(f"{host}:"))
        self._download(source, remote, path)
        collected = self._archives.result()
        manifest = replace(_with_snapshot(draft, record, dbfile.read_facts(str(path))), hosts=collected.hosts)
        manifest = manifest.with_request(*wal_requests.last_up_to(source, manifest.index))
        archives = {"config": [collected.config]} | ({"secrets": [collected.secrets]} if collected.secrets else {})
        with open_stores(admitted, self._access.connections) as stores:
            self._stores = {
                key: _WatchedStore(store, self._stopped) for key, store in zip(admitted, stores, strict=True)
            }
            published = publish.publish(
                _until(self._stopped, packing.read_blocks(path)),
                manifest,
                list(self._stores.values()),
                path.parent,
                size=source.size,
                archives=archives,
                admit=lambda store: self._places.get(store.url, Admitted()),
                finish=lambda packed: self._verify(packed, path, (host, Path(remote))) if verify else (packed, None),
            )
            self._errors |= {key: err.message for key, err in zip(admitted, published.errors, strict=True) if err}

    def _admit(self, settings: StoreSettings, manifest: Manifest, source: Member) -> None:
        """Record an error if a store holds another cluster, or does not respond promptly."""

        def check() -> None:
            with open_stores([settings], self._access.connections, quick=True) as (store,):
                signed.require_keys([store])
                live = admission.observe(manifest, source, running=False)
                self._places[store.url] = admission.admit(store, live, self._access)
                ids = [entry.id for entry in catalog.list_entries(store, manifest.cluster) if entry.complete]
                self._warnings += empty_stores.observe(store, manifest.cluster, ids)

        try:
            with contextlib.suppress(Denied):  # a writer may lack permission to read
                call_with_timeout(check, ADMISSION_SECONDS)
        except (RequorumError, OSError) as err:
            self._errors[settings] = str(err)

    def _download(self, source: Member, remote: str, path: Path) -> None:
        spool.require_space(path.parent, source.size)
        with (
            LocalConnection().append_to(str(path)) as file,
            source.client.host.read_from(remote, 0) as stream,
            activity.transferring(f"copy from {source.client.host.name}", source.size) as advance,
        ):
            for block in _until(self._stopped, iter(lambda: stream.read(CHUNK_BYTES), b"")):
                file.write(block)
                advance(len(block))

    def _collect(self) -> host_files.HostFiles:
        inventory, reached = self._access.inventory, {host.name for host in self._plan.hosts}
        inventory = replace(inventory, hosts=tuple(host for host in inventory.hosts if host.name in reached))
        secrets = self._settings.include_secrets and bool(self._settings.recipients)
        collected = host_files.collect(replace(self._access, inventory=inventory), include_secrets=secrets)
        self._warnings += collected.problems
        return collected

    def _verify(self, manifest: Manifest, path: Path, copy: tuple[str, Path]) -> publish.Records:
        try:
            self._verification = call_with_timeout(
                lambda: trial_restore.trial_restore(path, manifest, self._access, "spool", host_copy=copy),
                MAX_SECONDS / 2,
            )
            problem = self._verification.problem and f"failed its test restore: {self._verification.problem}"
        except (RequorumError, OSError) as err:
            problem = f"is not verified: {err}"
        if problem:
            self._warnings.append(Reason(code="snapshot-not-verified", text=f"backup {manifest.id} {problem}"))
        return replace(manifest, encryption_keys=encryption_keys.keys_in(path)), self._verification

    def _add_result(self, report: Shutdown, cause: str) -> Shutdown:
        done = {settings: store for settings, store in self._stores.items() if store.complete}
        for settings in self._settings.stores:
            url = settings.url
            if settings not in done:
                error = self._errors.get(settings, cause).removeprefix(f"{url}: ")
                text = f"the snapshot is on the hosts, but its upload to {url} did not finish: {error}"
                report = add_warnings(report, Reason(code="backup-not-stored", subject=url, text=text))
            elif not (self._settings.recipients or done[settings].on_cluster_host):
                text = f"the backup in {url} is not encrypted and contains every Secret; set `backups.recipients`"
                report = add_warnings(report, Reason(code="backup-unencrypted", subject=url, text=text))
        if not done:
            return report
        backup = ShutdownBackup(
            id=self._identity.result()[1].id,
            stores=tuple(settings.url for settings in done),
            encrypted=bool(self._settings.recipients),
            verified=bool(self._verification and self._verification.passed),
        )
        return add_warnings(replace(report, backup=backup), *self._warnings)


class _WatchedStore:
    """A store whose writes can be stopped, and whose success is known even if another store never finishes."""

    def __init__(self, store: Store, stopped: threading.Event) -> None:
        self._store, self._stopped = store, stopped
        self.url, self.server, self.on_cluster_host = store.url, store.server, store.on_cluster_host
        self.get, self.objects, self.delete = store.get, store.objects, store.delete
        self.directories, self.relative = store.directories, store.relative
        self.complete = False

    def put(self, key: str, chunks: Iterable[bytes]) -> None:
        self._store.put(key, _until(self._stopped, chunks))
        self.complete |= key.endswith(f"/{catalog.MANIFEST}")


def _until(stopped: threading.Event, blocks: Iterable[bytes]) -> Iterator[bytes]:
    for block in blocks:
        if stopped.is_set():
            raise StoreError("timed out")
        yield block


def _with_snapshot(draft: Manifest, record: ShutdownRecord, facts: dbfile.DbFacts) -> Manifest:
    """Complete a manifest. The recorded hash applies only if nothing was written or compacted after the snapshot."""
    same = (record.hash_revision, max(record.compacted, 0)) == (facts.revision, facts.compact_revision)
    return replace(
        draft,
        revision=facts.revision,
        index=facts.consistent_index,
        term=facts.term or draft.term,
        compact_revision=facts.compact_revision,
        hash=int(record.hash, 16) if same and facts.revision > facts.compact_revision else None,  # see prove.hash_at
    )
