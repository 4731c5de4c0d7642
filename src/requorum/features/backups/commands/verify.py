"""Check each store's copy of the selected backups, and record the results beside them."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from requorum.base.errors import NoSource, RequorumError, UsageError
from requorum.base.messages import unsigned
from requorum.base.messages.phrases import join_names
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.base.messages.warning_codes import WarningCode
from requorum.base.shell import shellwords
from requorum.features.backups import catalog, freshness, selection, verification
from requorum.features.backups.catalog import StoredBackup
from requorum.features.backups.commands import encryption_keys, ownership
from requorum.features.backups.commands.archive import proof
from requorum.features.backups.commands.listing import history_of, open_named
from requorum.features.backups.commands.targets import Target
from requorum.features.backups.commands.verify_copy import check_copy
from requorum.features.backups.reading import expected_encryption
from requorum.features.backups.reports.backup_verify import BackupVerify, CheckedArchive, CheckedCopy
from requorum.features.backups.stores.base import Store, StoreError
from requorum.features.backups.stores.signed import CannotSign
from requorum.features.backups.timelines.history import History
from requorum.features.backups.timelines.listing import Listing, list_each
from requorum.operations.hosts import HostSelection
from requorum.survey.evidence.backup_ids import LATEST

__all__ = ["failure_of", "verify"]

_BAD_HINT = "run `requorum backup create` to take a new backup, and `requorum backup list` to see the others"


def verify(
    target: Target,
    at: HostSelection,
    name: str | None = LATEST,
    *,
    spool_dir: Path | None = None,
    show: Callable[[CheckedCopy], object] = str,
) -> BackupVerify:
    """Check the backup ``name``, or every backup if it is None. ``show`` receives each result as soon as it is known.

    Raises StoreError, NoSource or UsageError if no backup is found.
    """
    listings, failures = list_each(target.stores, target.cluster)
    history = history_of(listings)
    try:
        selected = _select(history, name, target)
    except (NoSource, UsageError):
        if failures:
            raise failures[0] from None
        raise
    checker = _Checker(target, at, spool_dir, unsigned.warnings(history.unsigned))
    if name not in (None, LATEST):
        selected, checker.warnings = open_named(selected)
    for failure in failures:
        checker.warn("backup-copy-not-checked", f"a store was not checked: {failure.message}")
    if not failures:
        for store in target.stores:
            if all(copy.entry.store is not store for copy in selected):
                checker.warn("backup-copy-not-checked", f"{store.url} has no complete copy of {selected[0].entry.id}")
    copies = []
    for copy in selected:
        copies.append(checker.check(copy))
        show(copies[-1])
    checker.check_encryption_keys()
    checker.check_recipients(selected)
    good = {copy.id for copy in copies if copy.passed}
    passed = bool(good) and all(
        copy.result == "removed" or (copy.result != "bad" and copy.id in good) for copy in copies
    )
    archive = checker.check_archive(listings, [copy for copy in selected if copy.entry.id in good])
    passed = passed and all(part.result != "bad" for part in archive)
    report = BackupVerify(cluster=target.cluster, passed=passed, copies=tuple(copies), archive=archive)
    return with_warnings(report, checker.warnings)


def failure_of(report: BackupVerify) -> RequorumError:
    """Return the most serious error in a report that did not pass."""
    good = {copy.id for copy in report.copies if copy.passed}
    bad = [part for part in report.archive if part.result == "bad"]
    if bad and all(copy.result != "bad" for copy in report.copies):
        text = f"the WAL archive after {bad[0].base} in {bad[0].store} is damaged: {bad[0].problem}"
        hint = "run `requorum backup create`, so that the latest data can be restored without these entries"
        return RequorumError(text, code="backup-damaged", hint="" if bad[0].until else hint)
    copy = min(report.copies, key=lambda copy: (copy.result != "bad", copy.id in good, copy.result == "removed"))
    if copy.result == "bad":
        other = "; another store has a copy that passed" if copy.id in good else ""
        text = f"{copy.id} in {copy.store} is damaged: {copy.problem}{other}"
        return RequorumError(text, code="backup-damaged", hint=copy.advice)
    return RequorumError(
        f"cannot check {copy.id} in {copy.store}: {copy.problem or 'it was removed during the check'}",
        code=copy.code or "backup-not-checked",
        hint=copy.advice or "run `requorum backup list` to see the backups",
    )


def _select(history: History, name: str | None, target: Target) -> list[StoredBackup]:
    """Return the copies to check. ``latest`` does not skip a damaged backup, because an older one would then pass."""
    if name is not None and name != LATEST:
        return list(history.resolve(name))
    complete = sorted(
        (copy for copy in history.copies if copy.entry.complete and not copy.entry.unsigned),
        key=lambda copy: copy.entry.id,
        reverse=True,
    )
    if not complete and history.unsigned:
        raise NoSource(f"the backups of {target.cluster} have no valid signature", hint=unsigned.ADVICE)
    if not complete:
        raise NoSource(
            f"no backup of {target.cluster or 'any cluster'} was found in "
            + join_names(store.url for store in target.stores),
            hint="run `requorum backup create` to take one, or name another store with `--store URL`",
        )
    owner = ownership.find_owner(target.access)
    complete = _without_other_clusters(complete, ownership.own_backups(history, owner), target)
    if name is None:
        return complete
    choice = ownership.choice_for(history, owner)
    choice.require_decided()
    ids = {copy.entry.id for copy in complete}
    newest = next((backup.id for backup in choice.history.backups if backup.id in ids), "")
    return [copy for copy in complete if copy.entry.id == newest or (not copy.manifest and copy.entry.id > newest)]


def _without_other_clusters(
    copies: Sequence[StoredBackup], backups: Sequence[selection.Backup], target: Target
) -> list[StoredBackup]:
    """Drop the backups of other clusters with the same name. Raises NoSource if none is left."""
    own = {backup.id for backup in backups}
    ours = [copy for copy in copies if not copy.manifest or copy.entry.id in own]
    if not ours:
        raise NoSource(
            f"every backup named {target.cluster} is of another cluster than the one on these hosts",
            code="snapshot-other-cluster",
            hint="if two clusters share the store, give each its own `backups.name` in the inventory; to check the "
            f"newest backup anyway, run `{shellwords.requorum('backup', 'verify', copies[0].entry.id)}`",
        )
    return ours


@dataclass
class _Checker:
    target: Target
    at: HostSelection
    spool_dir: Path | None
    warnings: list[Reason] = field(default_factory=list)
    backups_by_key: dict[str, set[str]] = field(default_factory=dict)

    def warn(self, code: WarningCode, text: str) -> None:
        if (reason := Reason(code=code, text=text)) not in self.warnings:
            self.warnings.append(reason)

    def check(self, copy: StoredBackup) -> CheckedCopy:
        entry, manifest = copy.entry, copy.manifest
        report = CheckedCopy(id=entry.id, store=entry.store.url, result="not-checked")
        if manifest is None:
            return replace(report, problem=copy.problem, hint=_BAD_HINT, code="backup-not-checked")
        self.at.tell(f"checking {entry.id} in {entry.store.url}")
        try:
            has_sums = verification.sums_match(entry, manifest)
            check, keys = check_copy(copy, manifest, self.target.access, self.at, self.spool_dir)
        except RequorumError as err:
            return replace(report, problem=err.message, hint=err.advice, code=err.code)
        try:
            try:
                if not verification.record(entry, check):
                    return replace(report, result="removed", hint=report.advice)
                report = replace(report, recorded=True, hint=report.advice)
            except CannotSign as err:  # whoever holds the age key need not hold a signing key too
                self.warn("verification-not-recorded", f"the result for {entry.id} was not recorded: {err.message}")
            if manifest.recipients and check.passed and check.method == "restore":
                freshness.record_key_proof(entry, manifest.recipients)
        except StoreError as err:
            self.warn("verification-not-recorded", f"the result for {entry.id} was not recorded: {err.message}")
        report = replace(report, verification=check, hint=report.advice)
        if problem := check.problem or verification.standing_failure(copy, check):
            return replace(report, result="bad", problem=problem, hint=_BAD_HINT)
        for key in keys or ():
            self.backups_by_key.setdefault(key, set()).add(entry.id)
        if not has_sums:
            text = f"{entry.store.url}: {entry.key(catalog.SUMS)} is missing or wrong; the manifest has the right checksums"
            self.warn("backup-sums-wrong", text)
        if check.method == "restore":
            return replace(report, result="restored", hint=report.advice)
        text = "only the digests of the encrypted files were checked; for a test restore, add `--identity FILE`"
        self.warn("backup-digest-only", text)
        return replace(report, result="digest-only", hint=report.advice)

    def check_archive(
        self, listings: dict[Store, Listing], selected: Sequence[StoredBackup]
    ) -> tuple[CheckedArchive, ...]:
        parts: list[CheckedArchive] = []
        for store in dict.fromkeys(copy.entry.store for copy in selected):
            try:
                history = history_of({store: listings[store]})
                parts += proof.check_store(store, history, selected, self.target, self.at, self.spool_dir)
            except StoreError as err:
                self.warn("wal-archive-not-checked", f"the WAL archive was not checked: {err.message}")
        for part in parts:
            if part.result == "not-checked":
                self.warn(
                    "wal-archive-not-checked", f"the WAL archive after {part.base} was not checked: {part.problem}"
                )
            elif part.result == "digest-only":
                self.warn("wal-archive-not-checked", "to replay the WAL archive, add `--identity FILE`")
        return tuple(parts)

    def check_recipients(self, selected: Sequence[StoredBackup]) -> None:
        """Check only the newest backup, because the older ones keep their recipients after a change of keys."""
        expected = self.target.access.inventory.backups.recipients if self.target.access else ()
        newest = max((copy.entry.id for copy in selected if copy.manifest), default="")
        for copy in selected:
            if copy.manifest and copy.entry.id == newest:
                recipients = copy.manifest.recipients if copy.manifest.snapshot.name.endswith(".age") else ()
                reasons = expected_encryption.compare(f"{copy.entry.cluster}/{newest}", recipients, expected)
                self.warnings += [reason for reason in reasons if reason not in self.warnings]

    def check_encryption_keys(self) -> None:
        if self.target.access:
            for reason in encryption_keys.check_hosts(sorted(self.backups_by_key), self.target.access):
                ids = sorted(self.backups_by_key.get(reason.subject, ()), reverse=True)
                label = f"{ids[0]}{f' and {len(ids) - 1} more' if ids[1:] else ''}: " if ids else ""
                self.warnings.append(replace(reason, text=label + reason.advice))
        elif self.backups_by_key:
            self.at.tell("note: without an inventory, the Secrets' encryption keys were not checked")
