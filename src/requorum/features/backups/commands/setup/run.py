"""The workflow of ``requorum backup setup``.

Invariants:
- The cluster and the stores are tested before any key or setting is written.
- The kit is on disk before the inventory names its key, so no backup is encrypted to a key that was not saved.
- Each step starts from what it finds, so the command can be repeated after an interruption at any point.
"""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import replace

from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.base.shell import shellwords
from requorum.features.backups import catalog
from requorum.features.backups.commands import admission, create, members, probe, targets, verify
from requorum.features.backups.commands.archive import run as archiving
from requorum.features.backups.commands.schedule import manage
from requorum.features.backups.commands.setup import keys, settings
from requorum.features.backups.commands.setup.options import SetupOptions
from requorum.features.backups.create_options import CreateOptions
from requorum.features.backups.reports.backup_archive import BackupArchive
from requorum.features.backups.reports.backup_setup import BackupSetup
from requorum.features.backups.reports.backup_verify import BackupVerify
from requorum.features.backups.stores import signatures, signed
from requorum.features.backups.stores.base import Denied as ReadDenied
from requorum.features.backups.stores.base import Store, StoreError
from requorum.features.backups.stores.opening import open_stores
from requorum.inventory.backups import BackupSettings, StoreSettings
from requorum.inventory.inventory import Inventory
from requorum.operations import hosts, recovery_stores
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.reports.backup_create import BackupCreate
from requorum.survey.member.endpoint import Denied

__all__ = ["setup"]

_UNWRITTEN = "no key or backup setting was written"
_IN_KITS_AND_TIMERS = frozenset({"stores", "recipients", "signers"})
"""The settings of which a kit and each host's timer have their own copy."""


def setup(at: HostSelection, options: SetupOptions) -> BackupSetup:
    """Set up encrypted, signed and scheduled backups of every cluster in an inventory file. Raises RequorumError.

    ``at.kit`` supplies the keys and settings of an earlier set-up, as on a new machine.
    """
    plain = replace(at, kit=None, cluster="", mention_others=False)
    inventory = plain.inventory()
    before, wanted = inventory.backups, settings.wanted(inventory, at.kit, options)
    choice = keys.choose_kit(at, inventory, wanted, options)
    wanted = _test_first(plain, inventory, wanted, options, has_kit=bool(choice.existing))

    with _after("only keys and the recovery kit may have been written"):
        wanted = keys.with_keys(wanted, choice)
        if choice.is_new:
            keys.write_kit(choice, inventory, wanted, options.passphrase)
            at.tell(f"wrote the recovery kit {choice.path}")
        added = settings.write(plain, inventory, wanted)
    inventory = plain.inventory()
    report = BackupSetup(
        cluster=inventory.backup_name,
        settings_file=str(settings.file_of(inventory)[0]),
        added=added,
        kit=str(choice.path or ""),
        kit_is_new=choice.is_new,
    )

    every_cluster = replace(plain, cluster=hosts.ALL, identities=(choice.path,) if choice.path else at.identities)
    with _after("the keys and settings are in place, but no schedule was installed"):
        report = replace(report, backups=_back_up(every_cluster))
        if inventory.backups.archive:
            report = replace(report, archives=_ship(every_cluster))
        report = replace(report, restores=_restore(every_cluster, report.backups))
    if options.schedule:
        at.tell("installing the schedule")
        with _after("a tested backup is stored, but the schedule is not in place"):
            report = replace(report, schedule=manage.install(replace(plain, identities=()), options.schedule))
    warnings = [*_warnings(report), *_kit_warnings(report, before, inventory, choice, options)]
    if before.stores and _IN_KITS_AND_TIMERS.intersection(added):
        warnings += _outdated_timers(plain)
    return with_warnings(report, dict.fromkeys(warnings))


@contextlib.contextmanager
def _after(state: str) -> Iterator[None]:
    """Say in an error how far the set-up came."""
    try:
        yield
    except RequorumError as err:
        err.changed = "; ".join(filter(None, (state, err.changed)))
        err.hint = err.advice or "fix the cause, and repeat the command"
        raise


def _test_first(
    at: HostSelection, inventory: Inventory, wanted: BackupSettings, options: SetupOptions, *, has_kit: bool
) -> BackupSettings:
    """Return the settings without the kit's lost stores. Raises RequorumError unless the cluster can be backed up."""
    with hosts.open_cluster(at) as access:
        try:
            source = members.find(access, "").sources[0]
        except Denied as err:
            raise Refused(err.message, code=err.code, hint=err.advice) from err
        wanted = replace(wanted, stores=_working_stores(access, wanted, options))
        with open_stores(wanted.stores, access.connections) as stores:
            if has_kit and not inventory.backups.stores:  # the kit's name would tie these hosts to its history
                live = admission.observe_now(wanted.name, source)
                for store in stores:
                    with contextlib.suppress(ReadDenied):  # a writer may lack permission to read
                        admission.require_continuity(store, live, changed=_UNWRITTEN)
            elif not (has_kit or inventory.backups.signing):
                _require_no_other_keys([*map(signed.unchecked, stores)], wanted.name)
    return wanted


def _working_stores(access: ClusterAccess, wanted: BackupSettings, options: SetupOptions) -> tuple[StoreSettings, ...]:
    """Raise StoreError if a store fails. One that only the kit knows is left out if the operator has named another."""
    named = {store.url for store in (*access.inventory.backups.stores, *recovery_stores.named((), options.stores))}
    with open_stores(wanted.stores, access.connections) as opened:
        target = targets.Target(cluster=wanted.name, stores=tuple(map(signed.unchecked, opened)))
        results = probe.probe(target).stores
    working = []
    for store, result in zip(wanted.stores, results, strict=True):
        if not result.problem:
            working.append(store)
        elif named and store.url not in named:
            access.where.tell(f"warning: the kit's store is left out: {result.problem}")
        else:
            hint = result.advice if named else result.advice + "; if the store is lost, name another with `--store URL`"
            raise StoreError(result.problem, hint=hint, changed=_UNWRITTEN)
    return tuple(working)


def _require_no_other_keys(stores: Sequence[Store], name: str) -> None:
    """New keys would neither open nor trust the backups of an earlier set-up."""
    for store in stores:
        if any(signatures.subject_of(stored.key).endswith(catalog.MANIFEST) for stored in store.objects(name)):
            raise Refused(
                f"{store.url} already has signed backups named {name}",
                code="store-other-cluster",
                changed=_UNWRITTEN,
                hint="if they are this cluster's, add `--kit FILE` to continue with their keys; otherwise choose "
                "another name with `--name NAME`",
            )


def _back_up(at: HostSelection) -> tuple[BackupCreate, ...]:
    at.tell("taking a backup")
    reports = tuple(create.create_each(at, CreateOptions()))
    for report in reports:
        if error := report.error:
            kind = Refused if error.exit_code == Refused.exit_code else RequorumError
            raise kind(f"cannot back up {report.cluster}: {error.message}", code=error.code, hint=error.advice)
    return reports


def _ship(at: HostSelection) -> tuple[BackupArchive, ...]:
    at.tell("starting the WAL archive")
    reports = tuple(archiving.archive(at))
    for report in reports:
        for error in (store.error for store in report.stores if store.error):
            text = f"cannot archive the WAL of {report.cluster}: {error.message}"
            raise RequorumError(text, code=error.code, hint=error.advice)
    return reports


def _restore(at: HostSelection, backups: Sequence[BackupCreate]) -> tuple[BackupVerify, ...]:
    """Restore each new backup from every store, with the private key. Without a key, there is nothing to prove."""
    if not at.identities:
        return ()
    with targets.open_targets(at) as opened:
        reports = [verify.verify(target, at, backup.id) for target, backup in zip(opened, backups, strict=True)]
    for report in reports:
        if not report.passed:
            raise verify.failure_of(report)
    return tuple(reports)


def _warnings(report: BackupSetup) -> Iterator[Reason]:
    yield from (reason for backup in report.backups for reason in backup.warning_reasons)
    yield from (reason for archive in report.archives for reason in archive.warning_reasons)
    yield from (reason for restore in report.restores for reason in restore.warning_reasons)
    yield from report.schedule.warning_reasons if report.schedule else ()
    for copy in (copy for restore in report.restores for copy in restore.copies if copy.result == "not-checked"):
        text = f"the copy in {copy.store} was not restored: {copy.problem}"
        yield Reason(code="backup-copy-not-checked", subject=copy.store, text=text)


def _kit_warnings(
    report: BackupSetup, before: BackupSettings, inventory: Inventory, choice: keys.KitChoice, options: SetupOptions
) -> Iterator[Reason]:
    again = _same_schedule(options)
    if choice.is_new and before.recipients and "recipients" in report.added:
        text = "this kit has a new key, which opens no earlier backup; keep the old kit too, under another name"
        yield Reason(code="kit-new-key", subject=report.kit, text=text)
    if choice.path:
        yield from keys.kit_problems(choice.path, inventory, again)
        return
    if changed := [name for name in ("stores", "signers") if name in report.added]:
        yield keys.outdated("FILE", changed, again)
    new_kit = shellwords.requorum("backup", "setup", "--save-kit", "FILE", *again)
    text = (
        f"no recovery kit was tested; to test yours, add `--kit FILE`; if you have none, run `{new_kit}`, which adds "
        "a key for the backups from then on"
    )
    yield Reason(code="kit-not-tested", text=text)


def _same_schedule(options: SetupOptions) -> tuple[str, ...]:
    """Return the options with which another set-up installs its timers in the same places."""
    return (*shellwords.repeated("--on", options.schedule.on),) if options.schedule else ("--no-schedule",)


def _outdated_timers(at: HostSelection) -> list[Reason]:
    """Return a warning for each host whose timer still has the old keys or stores."""
    with contextlib.suppress(RequorumError):  # a StatefulSet has no hosts
        return [it for it in manage.show(at, [hosts.ALL]).warning_reasons if it.code == "settings-changed"]
    return []
