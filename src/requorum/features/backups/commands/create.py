"""Take a snapshot from a healthy member, test-restore it, and store it."""

import contextlib
import functools
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from requorum.base.errors import Refused, RequorumError, UsageError
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.phrases import join_names
from requorum.base.messages.reasons import Reason, add_warnings, reasons_of
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.features.backups import catalog, due, empty_stores, failed_uploads, packing, publish, spool
from requorum.features.backups.commands import admission, agreement, describe, members, targets, wal_requests
from requorum.features.backups.commands.agreement import Agreement
from requorum.features.backups.commands.capture import Capture, capture, clear_hosts
from requorum.features.backups.commands.members import Member, Members
from requorum.features.backups.commands.targets import require_valid_settings
from requorum.features.backups.create_options import CreateOptions
from requorum.features.backups.stores import base, signed
from requorum.features.backups.stores.base import Store
from requorum.features.backups.stores.opening import open_stores
from requorum.features.backups.timelines.recording import Admitted
from requorum.hosts import activity
from requorum.hosts.parallel import Task, parallel_map
from requorum.inventory.backups import BackupSettings, Retention
from requorum.operations import hosts
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.reports.backup_create import BackupCreate, BackupFailure, BackupUpload
from requorum.reports.backup_manifest import Manifest, Verification
from requorum.survey.member.endpoint import Denied

if TYPE_CHECKING:
    from requorum.features.backups.commands.host_files import HostFiles

__all__ = ["CreateOptions", "create", "create_each"]

_Mark = Callable[[Manifest], Manifest]
"""A function that adds to a manifest why the backup was taken."""
_WAL_SECONDS = 10.0
"""How much longer a finished backup waits for the WAL entry that identifies it."""


def create_each(at: HostSelection, options: CreateOptions) -> Iterator[BackupCreate]:
    """Back up each selected cluster in turn. A cluster's error is reported, and does not stop the others."""
    selections = hosts.select_clusters(at)
    for selection in selections:
        try:
            require_valid_settings(selection.inventory().backups)  # before open_cluster prints the problem as a note
            with hosts.open_cluster(selection) as access:
                report = create(access, options)
        except RequorumError as err:
            if isinstance(err, UsageError) and len(selections) == 1:
                raise
            report = BackupCreate(cluster=selection.inventory().backup_name, state="failed", error=failure_of(err))
        yield report


def create(
    access: ClusterAccess, options: CreateOptions, *, interim: bool = False, by_run: bool = False
) -> BackupCreate:
    """Back up one cluster. Raises RequorumError if no snapshot can be taken; later failures are in the report.

    An ``interim`` base of the WAL archive sends no heartbeat, which would hide that the schedule has stopped.
    ``by_run`` is set if a run has just built the cluster.
    """
    began, inventory = time.monotonic(), access.inventory
    options = _with_settings(options, inventory.backups)
    settings = targets.store_settings(inventory, options.stores)
    with open_stores(settings, access.connections) as stores:
        signed.require_keys(stores)
        try:
            found = members.find(access, options.member)
            mark = functools.partial(replace, interim=interim, by_run=by_run)
            report = _try_sources(access, options, found, stores, mark)
        except Denied as err:
            raise Refused(err.message, code=err.code, hint=err.advice) from err
        report = _check_continuity(report, stores, [store.url for store in (*settings, *inventory.backups.stores)])
        if report.manifest and not options.recipients:
            report = _warn_unencrypted(report, stores, default=not (options.stores or inventory.backups.stores))
        if options.prune and report.manifest and any(policies := [*map(inventory.backups.keep_in, settings)]):
            report = _prune(report, stores, policies, inventory.backups.keep_archive, found.hidden)
    if report.manifest and inventory.backups.heartbeat and not interim:
        from requorum.features.backups.commands import heartbeat

        everywhere = set(inventory.backups.stores) <= set(settings) and not any(item.error for item in report.stores)
        if text := heartbeat.send(inventory, report.manifest, report.verification, stored_everywhere=everywhere):
            report = add_warnings(report, Reason(code="heartbeat-failed", text=text))
    return replace(report, seconds=round(time.monotonic() - began, 3))


def _with_settings(options: CreateOptions, settings: BackupSettings) -> CreateOptions:
    """Add the inventory's settings to the options. Raises UsageError for an invalid combination."""
    require_valid_settings(settings)  # even with --store, because the settings may ask for encryption
    recipients = packing.expand_recipients(options.recipients or settings.recipients)
    secrets = options.include_secrets or settings.include_secrets
    packing.require_encryptable(recipients, secrets=secrets)
    if (
        options.prune and not (settings.keep or settings.prunes) and not options.if_due
    ):  # removing `keep` must not stop a schedule
        raise UsageError("--prune needs a retention policy", hint="set `backups.keep` in the inventory")
    if options.if_due and not settings.every:
        raise UsageError("--if-due needs a period", hint="set `backups.every` in the inventory")
    directory = options.spool_dir and options.spool_dir.absolute()
    return replace(options, recipients=recipients, include_secrets=secrets, spool_dir=directory)


def _try_sources(
    access: ClusterAccess, options: CreateOptions, found: Members, stores: Sequence[Store], mark: _Mark
) -> BackupCreate:
    errors: dict[str, RequorumError] = {}
    for source in found.sources:
        try:
            with spool.open_spool(options.spool_dir) as directory:
                report = _Attempt(access, options, found, source, mark).run(stores, directory)
        except (Denied, spool.SpoolError):
            raise
        except RequorumError as err:
            errors[source.name] = err
            continue
        skipped = [
            Reason(code="backup-source-failed", subject=name, text=f"{error.message}; {source.name} was used instead")
            for name, error in errors.items()
        ]
        return report if report.state == "skipped" else add_warnings(report, *found.problems, *skipped)
    first = next(iter(errors.values()))
    kind = Refused if isinstance(first, Refused) else RequorumError
    message = "; ".join(error.message for error in errors.values())
    raise kind(message, code=first.code, hint=first.advice or members.SURVEY_HINT)


class _Attempt:
    """A backup from one member."""

    def __init__(
        self, access: ClusterAccess, options: CreateOptions, found: Members, source: Member, mark: _Mark
    ) -> None:
        self._access, self._options, self._found, self._source = access, options, found, source
        self._peers = describe.list_peers(source)
        draft = describe.draft(access.inventory.backup_name, source, self._peers, found.running, options.recipients)
        self._draft = mark(draft)
        self._warnings: list[Reason] = []
        self._notes: list[Reason] = []
        self._unread: list[Store] = []
        self._down: dict[Store, base.StoreError] = {}

    def run(self, stores: Sequence[Store], directory: Path) -> BackupCreate:
        if not self._options.if_due:
            return self._back_up(stores, directory)
        # Timers retry while one store fails, and nothing is pruned then, so the others must not get a copy each time.
        covered = parallel_map(self._find_covering, stores, abandon=True)
        uncovered = [store for store, earlier in zip(stores, covered, strict=True) if not earlier]
        errors = [self._down.get(store) for store in uncovered]
        if not uncovered:
            report = BackupCreate(cluster=self._draft.cluster, state="skipped")
        elif all(errors):  # spare etcd a snapshot that no store can take
            failed_uploads.record(self._draft.cluster, uncovered, errors)
            report = self._not_stored(uncovered, errors)
        else:
            report = self._back_up(uncovered, directory)
        uploads = iter(report.stores)
        return replace(report, stores=tuple(earlier or next(uploads) for earlier in covered))

    def _back_up(self, stores: Sequence[Store], directory: Path) -> BackupCreate:
        options, draft = self._options, self._draft
        pages = Task(lambda: agreement.find_bad_pages(self._source, self._found.running), daemon=True)
        with (
            capture(self._source, directory, options.spool_dir, lambda facts: self._examine(facts, pages)) as snapshot,
            contextlib.closing(snapshot.blocks()) as blocks,
        ):
            clearing = Task(lambda: clear_hosts(self._access, self._found.running, options.spool_dir), daemon=True)
            collected = Task(self._collect, daemon=True)
            v2_search = Task(self._report_v2_keys, daemon=True)
            roles = ("config", "secrets") if options.include_secrets else ("config",)
            published = publish.publish(
                blocks,
                draft,
                stores,
                directory,
                size=self._source.size,
                archives={role: _archive(collected, role) for role in roles},
                admit=self._admit,
                finish=lambda manifest: self._finish(replace(manifest, hosts=collected.result().hosts), snapshot),
            )
        clearing.result()
        v2_search.result()
        if all(published.errors):
            return self._not_stored(stores, published.errors)
        if options.new_cluster and not options.stores and self._access.inventory.backups.stores:
            admission.accept_in_default_store(
                admission.observe(draft, self._source), self._access.inventory.backups.signing
            )
        uploads = _uploads(stores, published.errors, draft)
        if (lacking := published.manifest.lacking) and options.include_secrets and not collected.result().problems:
            text = f"the backup lacks the files of {join_names(lacking)}; a restore looks for them in other backups"
            self._notes.append(Reason(code="host-files-missing", text=text))
        agreed, error = snapshot.result()[1], self._restore_failure(published.verification)
        report = BackupCreate(
            cluster=draft.cluster,
            stores=uploads,
            state="failed" if error else "created",
            error=error,
            id=draft.id,
            manifest=published.manifest,
            verification=published.verification,
            agreeing=agreed.agreeing,
            notes=tuple(self._notes),
        )
        return add_warnings(
            report, *self._store_warnings(uploads), *agreed.problems, *self._warnings, *collected.result().problems
        )

    def _not_stored(self, stores: Sequence[Store], errors: Sequence[RequorumError | None]) -> BackupCreate:
        uploads = _uploads(stores, errors, self._draft)
        report = BackupCreate(cluster=self._draft.cluster, state="failed", stores=uploads, error=uploads[0].error)
        return add_warnings(report, *self._store_warnings(uploads[1:]))

    def _find_covering(self, store: Store) -> BackupUpload | None:
        settings, verified = self._access.inventory.backups, self._options.verify
        try:
            backups = due.recent(store, self._draft.cluster, self._draft.identity)
            if self._options.include_secrets and not due.has_keys_of(store, self._draft, settings.every, time.time()):
                return None
        except base.Denied:
            return None
        except base.StoreError as err:
            self._down[store] = err
            return None
        backup = due.covering(backups, self._draft, settings.every, time.time(), verified=verified, at=settings.at)
        return replace(_stored(store, backup.manifest), skipped=True) if backup else None

    def _admit(self, store: Store) -> Admitted:
        live = admission.observe(self._draft, self._source)
        new_cluster, make_current = self._options.new_cluster, self._options.make_current
        try:
            return admission.admit(store, live, self._access, new_cluster=new_cluster, make_current=make_current)
        except base.Denied:
            if new_cluster:
                return Admitted(reset_time=self._draft.time)
            if live.since_drill:
                raise admission.drill_refusal(store) from None
            self._unread.append(store)
            return Admitted()

    def _collect(self) -> "HostFiles":
        from requorum.features.backups.commands import host_files  # imported while the snapshot is being saved

        return host_files.collect(self._access, include_secrets=self._options.include_secrets)

    def _report_v2_keys(self) -> None:
        from requorum.features.backups.commands import v2_keys  # imported while the snapshot is being saved

        warnings, notes = v2_keys.backup_reasons(self._access, self._source)
        self._warnings.extend(warnings)
        self._notes.extend(notes)

    def _examine(self, facts: DbFacts, pages: Task[dict[Member, str]]) -> Agreement:
        source, chosen = self._source, bool(self._options.member)
        if facts.revision < self._draft.revision:
            raise RequorumError(
                f"{source.name}: its snapshot ends at revision {facts.revision}, but it served {self._draft.revision}"
            )
        return agreement.check(
            source,
            self._found.running,
            self._peers,
            facts.revision,
            facts.compact_revision,
            chosen=chosen,
            bad_pages=pages.result(),
        )

    def _finish(self, manifest: Manifest, snapshot: Capture[Agreement]) -> publish.Records:
        facts, agreed = snapshot.result()
        request = Task(lambda: wal_requests.last_up_to(self._source, facts.consistent_index), daemon=True)
        manifest = replace(
            manifest,
            revision=facts.revision,
            index=facts.consistent_index,
            term=facts.term or manifest.term,
            compact_revision=facts.compact_revision,
            hash=agreed.hash,
            keys=agreed.keys,
        )
        if unknown := [name for name, value in (("hash", agreed.hash), ("key count", agreed.keys)) if value is None]:
            text = f"etcd compacted its history, so a test restore cannot compare the backup's {join_names(unknown)}"
            self._notes.append(Reason(code="backup-hash-unknown", text=text))
        manifest, verification = self._verify(manifest, snapshot) if self._options.verify else (manifest, None)
        index, request_id = request.result() if request.wait(_WAL_SECONDS) else (manifest.index, "")
        return manifest.with_request(index, request_id), verification

    def _verify(self, manifest: Manifest, snapshot: Capture[Agreement]) -> publish.Records:
        from requorum.features.backups.commands import encryption_keys, trial_restore  # slow to import

        keys = Task(lambda: encryption_keys.keys_in(snapshot.path), daemon=True)
        copy = (self._source.client.host.name, snapshot.host_path)
        verification = None
        try:
            with activity.waiting("this machine", lambda: "test restore"):
                verification = trial_restore.trial_restore(
                    snapshot.path, manifest, self._access, "spool", host_copy=copy
                )
        except RequorumError as err:
            text = "the backup is not verified: " + err.with_advice
            self._warnings.append(Reason(code="snapshot-not-verified", text=text))
        self._warnings += encryption_keys.check_hosts(keys.result(), self._access)
        return replace(manifest, encryption_keys=keys.result()), verification

    def _restore_failure(self, verification: Verification | None) -> BackupFailure | None:
        if verification is None or verification.passed:
            return None
        text = f"the snapshot from {self._source.name} failed its test restore: {verification.problem}"
        hint = members.SURVEY_HINT
        if len(self._found.running) > 1:
            hint = f"back up another member with `--member NAME`, and {hint}"
        return failure_of(RequorumError(text, code="backup-damaged", hint=hint))

    def _store_warnings(self, uploads: Sequence[BackupUpload]) -> Iterator[Reason]:
        for upload in uploads:
            if upload.error:
                failure = join_hints((upload.error.message, upload.error.advice))
                yield Reason(code="backup-not-stored", subject=upload.store, text=failure)
            elif any(store.url == upload.store for store in self._unread):
                text = f"{upload.store} denies reads, so it was not checked for another cluster's backups"
                yield Reason(code="store-not-checked", subject=upload.store, text=text)


def _archive(collected: Task["HostFiles"], role: str) -> Iterator[bytes]:
    yield collected.result().config if role == "config" else collected.result().secrets or b""


def _uploads(
    stores: Sequence[Store], errors: Sequence[RequorumError | None], draft: Manifest
) -> tuple[BackupUpload, ...]:
    return tuple(
        BackupUpload(store=store.url, error=failure_of(error)) if error else _stored(store, draft)
        for store, error in zip(stores, errors, strict=True)
    )


def _stored(store: Store, manifest: Manifest) -> BackupUpload:
    return BackupUpload(store=store.url, location=f"{store.url.rstrip('/')}/{manifest.cluster}/{manifest.id}")


def failure_of(error: RequorumError) -> BackupFailure:
    """Return an error as a part of a report."""
    return BackupFailure(code=error.code, message=error.message, hint=error.advice, exit_code=error.exit_code)


def _check_continuity(report: BackupCreate, stores: Sequence[Store], known: Sequence[str]) -> BackupCreate:
    """Say which stores the backup started, and warn about those that have lost their earlier backups."""

    def check(pair: tuple[Store, BackupUpload]) -> tuple[BackupUpload, list[Reason], str]:
        store, upload = pair
        if upload.error:
            return upload, [], ""
        try:
            ids = {entry.id for entry in catalog.list_entries(store, report.cluster) if entry.complete}
        except base.StoreError:
            return upload, [], ""
        is_new = ids == {report.id}
        if is_new:
            empty_stores.observe(store, report.cluster, ())
        nearby = empty_stores.suggest_other(store, report.cluster, known) if is_new else ""
        return replace(upload, new_store=is_new), empty_stores.observe(store, report.cluster, ids), nearby

    results = parallel_map(check, list(zip(stores, report.stores, strict=True)))
    notes = [Reason(code="store-nearby", subject=upload.store, text=text) for upload, _, text in results if text]
    report = replace(report, stores=tuple(upload for upload, _, _ in results), notes=(*report.notes, *notes))
    return add_warnings(report, *(warning for _, warnings, _ in results for warning in warnings))


def _warn_unencrypted(report: BackupCreate, stores: Sequence[Store], *, default: bool) -> BackupCreate:
    pairs = zip(stores, report.stores, strict=True)
    outside = [store.url for store, upload in pairs if not (store.on_cluster_host or upload.error or upload.skipped)]
    if not outside:
        return report
    text = (
        f"the backup is not encrypted and has left the cluster's hosts: anyone who can read {join_names(outside)} "
        "can read all of etcd's data, including Secrets; add `--recipient KEY` or set `backups.recipients`"
    )
    reason = Reason(code="backup-unencrypted", text=text)
    return replace(report, notes=(*report.notes, reason)) if default else add_warnings(report, reason)


def _prune(
    report: BackupCreate,
    stores: Sequence[Store],
    policies: Sequence[Retention | None],
    keep_archive: float,
    hidden: Sequence[str],
) -> BackupCreate:
    from requorum.features.backups.commands.prune import prune_store

    doubtful = any(reason.code == "members-differ" for reason in reasons_of(report))
    for blocked, cause in (
        (report.error, "the test restore failed"),
        (any(upload.error for upload in report.stores), "an upload failed"),
        (doubtful, "the members' data differs"),
        (hidden, f"the mount of etcd's data needs fixing on {', '.join(hidden)}"),
    ):
        if blocked:
            return add_warnings(report, Reason(code="backups-not-pruned", text=f"nothing was pruned, because {cause}"))
    triples = zip(stores, policies, report.stores, strict=True)
    due = [(store, keep) for store, keep, upload in triples if keep and not upload.skipped]
    pruned = parallel_map(
        lambda pair: prune_store(pair[0], report.cluster, pair[1], ours=report.manifest, keep_archive=keep_archive), due
    )
    warnings = []
    for result in pruned:
        texts = [join_hints((result.problem, result.advice)), *map(Hint, result.warnings)]
        warnings += [Reason(code="backups-not-pruned", subject=result.store, text=text) for text in texts if text]
    return add_warnings(replace(report, pruned=tuple(pruned)), *warnings)
