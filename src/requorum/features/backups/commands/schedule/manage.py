"""The workflows of ``requorum backup schedule``. Each is safe to repeat after an interruption."""

import contextlib
import os
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import RequorumError, UsageError
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.reasons import Reason, add_warnings, with_warnings
from requorum.base.shell import shellwords
from requorum.features.backups import packing
from requorum.features.backups.commands.schedule import (
    archive_health,
    cron_job,
    first_key,
    machines,
    plan,
    program,
    status,
)
from requorum.features.backups.commands.schedule.machines import Machine
from requorum.features.backups.commands.schedule.plan import Installation, ScheduleOptions
from requorum.features.backups.reports.backup_change import BackupProbe
from requorum.features.backups.reports.backup_schedule import BackupSchedule, Change, ScheduleFile, Timer
from requorum.features.backups.schedule import environment, node_files, units
from requorum.features.backups.schedule.units import Paths
from requorum.hosts import activity
from requorum.hosts.parallel import parallel_map
from requorum.inventory.inventory import Inventory
from requorum.operations import hosts
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.survey.evidence import codec

__all__ = ["install", "remove", "show"]

Result = tuple[Timer, list[Reason]]
_OWN_FILES = f"environment requorum.yaml ca-*.pem etcd-client.pem {node_files.SIGNING_KEY} .*.part"
_STAMPS = Path("/var/lib/systemd/timers")


_MAX_TEXT = 600
_REPORT = re.compile(r"^\{$.*?^\}$", re.MULTILINE | re.DOTALL)
"""One cluster's JSON report, among the lines of stderr."""


def install(at: HostSelection, options: ScheduleOptions) -> BackupSchedule:
    """Install or update the timers, and run each service once. Every machine is tested before any timer is changed."""
    if at.kit:
        raise UsageError(
            "a timer cannot use a recovery kit, which belongs offline",
            hint=f"run `{shellwords.requorum('backup', 'setup', '--kit', str(at.kit))}` to copy its settings and "
            "signing key to this machine, and to install the schedule",
        )
    with first_key.with_signer(at, dry_run=options.dry_run) if options.sign else contextlib.nullcontext():
        report = _install_all(at, options)
    if options.sign or replace(at, cluster="").inventory().backups.signing:
        return report
    note = "anyone who can write to a store can forge a backup; to sign the backups, add `--sign`"
    return replace(report, notes=(*report.notes, note))


def _install_all(at: HostSelection, options: ScheduleOptions) -> BackupSchedule:
    if schedule := _cron_job(at, options.on):
        return schedule.install(at, options)
    with _open(at) as access:
        inventory = access.inventory
        plan.require_valid(access, options)
        packing.parse_recipients(inventory.backups.recipients)
        variables = environment.read_file(options.env_file) if options.env_file else {}
        chosen = machines.select(access, options.on)
        plans = parallel_map(lambda machine: plan.prepare(access, machine, options, variables), chosen)
        if not options.dry_run:
            plans = _test_all(plans)
        act = _preview if options.dry_run else _install
        report = _on_each(inventory, chosen, lambda machine: act(plans[chosen.index(machine)]))
    notes = [*_notes(inventory, report), *dict.fromkeys(note for wanted in plans for note in wanted.notes)]
    if options.dry_run:
        notes.append("a dry run does not test the stores; the real command does, before it changes a timer")
    return replace(report, dry_run=options.dry_run, notes=tuple(notes))


def show(at: HostSelection, on: Sequence[str] = ()) -> BackupSchedule:
    """Report the timers, and warn about those that are stopped, failing or out of date, and about a stalled archive."""
    if schedule := _cron_job(at, on):
        return _with_archive(schedule.show(), at, on)
    with _open(at) as access:
        inventory = access.inventory
        report = _on_each(inventory, machines.select(access, on), lambda machine: _show(machine, inventory))
    warnings = [*report.warning_reasons]
    if inventory.backups.problem:
        warnings.append(Reason(code="settings-changed", text=inventory.backups.problem))
    if all(timer.state == "absent" for timer in report.timers):
        elsewhere = "omit `--on` to check this machine" if on else "add `--on all` to check the nodes"
        warnings.append(Reason(code="not-scheduled", text=f"no timer for {report.cluster} was found; {elsewhere}"))
    return _with_archive(with_warnings(report, warnings), at, on)


def _with_archive(report: BackupSchedule, at: HostSelection, on: Sequence[str]) -> BackupSchedule:
    """Add what the stores show about each cluster's archive. A service can be active without shipping anything."""
    if not replace(at, cluster="").inventory().backups.archive:
        return report
    unknown: list[str] = []
    for selection in hosts.select_clusters(replace(at, cluster=hosts.ALL, mention_others=False)):
        try:
            with hosts.open_cluster(selection) as access:
                backups = archive_health.read(access)
        except RequorumError as err:
            unknown.append(err.message)
            continue
        if backups:
            on_nodes = [it for it in backups.stores if on and it.store.startswith("/") and not it.newest]
            unknown += [f"{it.store} may exist only on the nodes" for it in on_nodes]
            unknown += [f"{it.store}: {it.error}" for it in backups.stores if it.error]
            backups = replace(backups, stores=tuple(it for it in backups.stores if it not in on_nodes))
        for finding in archive_health.problems(backups, access.inventory):
            text, stalled = f"{access.inventory.backup_name}: {finding.text}", finding.code == "wal-archive-stalled"
            report = add_warnings(report, Reason(code="run-failed" if stalled else "settings-changed", text=text))
    return replace(report, notes=tuple(f"the WAL archive was not checked: {text}" for text in dict.fromkeys(unknown)))


def remove(at: HostSelection, on: Sequence[str] = (), *, dry_run: bool = False) -> BackupSchedule:
    """Remove the timers and their saved credentials. Backups are kept."""
    if schedule := _cron_job(at, on):
        return schedule.remove(dry_run=dry_run)
    with _open(at) as access:
        paths = Paths(access.inventory.backup_name)
        report = _on_each(access.inventory, machines.select(access, on), lambda one: _remove(one, paths, dry_run))
    return replace(report, dry_run=dry_run)


def _cron_job(at: HostSelection, on: Sequence[str]) -> cron_job.Schedule | None:
    inventory = replace(at, cluster="").inventory()
    if on:
        inventory.require_hosts("backup schedule --on", "omit `--on`")
    return cron_job.Schedule(inventory) if cron_job.applies_to(inventory) else None


@contextlib.contextmanager
def _open(at: HostSelection) -> Iterator[ClusterAccess]:
    main = replace(at, cluster="")
    inventory = main.inventory()
    if at.cluster not in ("", hosts.ALL, inventory.cluster):
        raise UsageError("one schedule covers every cluster in the inventory", hint="omit `--cluster`")
    with hosts.connect({host.name: host.address for host in inventory.hosts}, main) as connections:
        yield ClusterAccess(inventory=inventory, connections=connections, programs=None, where=main)


def _on_each(inventory: Inventory, chosen: Sequence[Machine], action: Callable[[Machine], Result]) -> BackupSchedule:
    """Act on the machines in turn. A failure becomes a warning, unless every machine fails."""
    timers, warnings, errors = [], [], []
    for machine in chosen:
        try:
            timer, problems = action(machine)
        except RequorumError as err:
            errors.append(err)
            timer = Timer(machine=machine.name, unit=Paths(inventory.backup_name).timer.name, state="unknown")
            text = join_hints((err.message, err.changed, err.advice))
            problems = [Reason(code="machine-failed", text=text)]
        timers.append(timer)
        warnings += problems
    if len(errors) == len(chosen):
        raise errors[0]
    every, at = inventory.backups.every, str(inventory.backups.at or "")
    report = BackupSchedule(cluster=inventory.backup_name, every=every, at=at, timers=tuple(timers))
    return with_warnings(report, dict.fromkeys(warnings))


@contextlib.contextmanager
def _changing(machine: Machine) -> Iterator[None]:
    try:
        yield
    except RequorumError as err:
        err.changed = f"the schedule on {machine.name} may be partly changed"
        err.hint = err.advice or "fix the cause, then repeat the command"
        raise


def _test_all(plans: Sequence[Installation]) -> list[Installation]:
    """Copy requorum where it is needed, and test the stores. If any machine fails, remove the new copies."""
    tested, failures = [], []
    for wanted in plans:  # in turn, because sudo may ask for a password
        try:
            if wanted.copy:
                program.install(wanted.machine, wanted.copy, plan.PROBE)
            for store in wanted.job.writable:  # the service cannot create them
                script = '[ -e "$1" ] || install -d -m700 -o "$2" "$1"'
                wanted.machine.run_as_root("sh", "-c", script, "sh", store, wanted.job.user)
            tested.append(probe_stores(wanted))
        except RequorumError as err:
            failures.append(err)
    if not failures:
        return tested
    for wanted in plans:
        with contextlib.suppress(RequorumError, OSError):
            program.remove_unused(wanted.machine, wanted.job.paths)
    hint = _joined([*(err.advice for err in failures), "then repeat the command"])
    message = "; ".join(err.message for err in failures)
    raise RequorumError(message, code=failures[0].code, changed="no timer was changed", hint=hint)


def _stale_files(wanted: Installation) -> dict[Path, str]:
    """Return the files that must be written, with the units last."""
    machine, paths = wanted.machine, wanted.job.paths
    texts = {paths.settings / name: text for name, text in wanted.private.items()}
    saved = machine.read(paths.environment, private=True)
    texts[paths.environment] = environment.updated_text(saved, wanted.variables)
    texts |= wanted.units
    return {path: text for path, text in texts.items() if machine.read(path, private=True) != text}


def _describe(wanted: Installation, before: Timer, now: Timer, *, stale: bool) -> Timer:
    job = wanted.job
    private = [job.paths.environment, *(job.paths.settings / name for name in wanted.private)]
    texts = {**wanted.units, **dict.fromkeys(private, "")}
    change: Change = "updated" if stale or before.state != "active" else "none"
    archiver = "active" if now.archiver == "absent" else now.archiver
    return replace(
        now,
        change="installed" if before.state == "absent" else change,
        user=job.user,
        calendar=units.calendar(job.every, job.phase),
        files=tuple(ScheduleFile(path=str(path), text=text) for path, text in texts.items()),
        variables=tuple(sorted(wanted.variables)),
        archiver=archiver if job.paths.archiver in wanted.units else "absent",
        copied_program=wanted.copy.program if wanted.copy else "",
    )


def _preview(wanted: Installation) -> Result:
    before = status.read(wanted.machine, wanted.job.paths)
    stale = before.state == "absent" or bool(_stale_files(wanted))
    problems, saved = (
        [*wanted.problems],
        wanted.machine.node and wanted.machine.read(wanted.job.paths.environment, private=True),
    )
    has_login = environment.has_aws_login(wanted.variables) or environment.has_aws_login(saved or "")
    if wanted.machine.node and wanted.uses_s3 and environment.has_aws_login(os.environ) and not has_login:
        text = "the nodes do not get this machine's AWS credentials; unless they have their own, add `--env-file FILE`"
        problems.append(Reason(code="credentials-not-saved", text=text))
    return _describe(wanted, before, before, stale=stale), problems


def _install(wanted: Installation) -> Result:
    machine, paths = wanted.machine, wanted.job.paths
    before, stale = status.read(machine, paths), _stale_files(wanted)
    with _changing(machine):
        machine.run_as_root("install", "-d", "-m755", units.SETTINGS_DIRECTORY)
        machine.run_as_root("install", "-d", "-m700", paths.settings)
        for path, text in stale.items():
            machine.write(path, text, 0o644 if path in wanted.units else 0o600)
        machine.run_as_root("chmod", "600", paths.environment)
        machine.run_as_root("systemctl", "enable", paths.timer.name)  # also reloads the units
        machine.run_as_root("systemctl", "restart", paths.timer.name)
        outcome = status.run_once(machine, paths)
        archiver_problems = _switch_archiver(machine, paths, on=paths.archiver in wanted.units)
        if outcome != "running":  # a run that began before this command may still use an older copy
            program.remove_unused(machine, paths)
        problems = [*wanted.problems, *status.run_problems(machine, paths, outcome, as_root=True), *archiver_problems]
        now = replace(status.read(machine, paths), outcome=outcome, message=status.last_message(machine, paths))
    if outcome in ("running", "none"):
        text = f"{machine.name}: the service is still running; check it with `{plan.command_for(machine, '--show')}`"
        problems.append(Reason(code="run-unfinished", text=text))
    return _describe(wanted, before, now, stale=bool(stale)), problems


def _switch_archiver(machine: Machine, paths: Paths, *, on: bool) -> list[Reason]:
    """Start the archiver anew and wait for its first shipment, or else remove it."""
    if on:
        machine.run_as_root("systemctl", "enable", paths.archiver.name)
        machine.run_as_root("systemctl", "restart", paths.archiver.name)
        return [*status.archiver_problems(machine, paths, wait=True)]
    if machine.exists(paths.archiver):
        machine.run_as_root("systemctl", "disable", "--now", paths.archiver.name)
        machine.run_as_root("rm", "-f", paths.archiver)
        machine.run_as_root("systemctl", "daemon-reload")
    return []


def _show(machine: Machine, inventory: Inventory) -> Result:
    paths = Paths(inventory.backup_name)
    timer = status.read(machine, paths)
    timer = replace(timer, message=status.last_message(machine, paths)) if timer.last_run else timer
    problems = [*status.run_problems(machine, paths, timer.outcome)]
    repair = f"run `{plan.command_for(machine)}`"
    if timer.archiver == "active":
        problems += status.archiver_problems(machine, paths)
    elif timer.archiver == "inactive":
        problems.append(Reason(code="timer-inactive", text=f"{machine.name}: the archiver is stopped; {repair}"))
    elif inventory.backups.archive and timer.state != "absent":
        problems.append(Reason(code="not-scheduled", text=f"{machine.name}: no archiver is installed; {repair}"))
    if timer.state == "inactive":
        problems.append(Reason(code="timer-inactive", text=status.describe_inactive(machine)))
    elif timer.state == "active":
        problems += plan.changed_settings(timer.files[0].text, inventory, machine)
    return timer, problems


def _remove(machine: Machine, paths: Paths, dry_run: bool) -> Result:
    before = status.read(machine, paths)
    present = [
        path
        for path in (paths.timer, paths.service, paths.archiver, paths.settings, paths.programs)
        if machine.exists(path)
    ]
    files = tuple(ScheduleFile(path=str(path)) for path in present)
    if dry_run or not present:
        return replace(before, change="removed" if present else "none", files=files), []
    with _changing(machine):
        _switch_archiver(machine, paths, on=False)
        if paths.timer in present:
            machine.run_as_root("systemctl", "disable", "--now", paths.timer.name)
        if paths.service in present:
            machine.run_as_root("systemctl", "stop", paths.service.name)
            with contextlib.suppress(RequorumError):  # systemd has unloaded a unit that did not fail
                machine.run_as_root("systemctl", "reset-failed", paths.service.name)
        machine.run_as_root("rm", "-f", paths.timer, paths.service, paths.result, _STAMPS / f"stamp-{paths.timer.name}")
        program.remove_unused(machine, paths)
        # Files are removed by name, in case an operator keeps a store or keys in the directory.
        script = f'cd "$1" || exit 0; rm -f {_OWN_FILES} || exit; rmdir "$1" "$2" || :'
        machine.run_as_root("sh", "-c", script, "sh", paths.settings, units.SETTINGS_DIRECTORY)
        machine.run_as_root("systemctl", "daemon-reload")
    return Timer(machine=machine.name, unit=before.unit, state="absent", change="removed", files=files), []


def _notes(inventory: Inventory, report: BackupSchedule) -> Iterator[str]:
    if any(problem.code == "run-failed" for problem in report.warning_reasons):
        yield (
            "the service has no ssh agent, and reads only its own user's ~/.ssh and ~/.aws; supply AWS keys with "
            "`--env-file FILE`, and on this machine a key without a passphrase (`--private-key FILE`) or another "
            "user (`--run-as USER`)"
        )
    if not inventory.backups.name:
        yield (
            f"the backups are stored as {inventory.backup_name}, after the inventory's directory; set `backups.name` "
            "to that, so that a copy of the inventory in another directory finds them"
        )
    if not inventory.backups.prunes:
        kept = "old backups and archived entries" if inventory.backups.archive else "old backups"
        yield f"{kept} are never deleted; set `backups.keep` to prune them"


def probe_stores(wanted: Installation) -> Installation:
    """Return the installation with the test's warnings and notes. Raises RequorumError if it fails."""
    machine, trial = wanted.machine, wanted.trial
    if trial is None:
        text = f"{machine.name}: the stores were not tested, because that requorum has no `backup probe`"
        return replace(wanted, problems=(*wanted.problems, Reason(code="store-not-checked", text=text)))
    paths = trial.job.paths
    variables = environment.updated_text(machine.read(wanted.job.paths.environment, private=True), trial.variables)
    with _temporary(trial), activity.waiting(machine.name, lambda: "test the stores"):
        machine.run_as_root("install", "-d", "-m755", paths.settings.parent)
        machine.run_as_root("install", "-d", "-m700", paths.settings)
        machine.run_as_root("install", "-m600", "-o", trial.job.user, "/dev/null", paths.result)
        for name, text in {**trial.private, paths.environment.name: variables}.items():
            machine.write(paths.settings / name, text, 0o600)
        machine.write(paths.service, trial.units[paths.service], 0o644)
        script = '[ ! -d "$1.d" ] || cp -RL "$1.d/." "$2.d"'  # the operator's drop-ins
        machine.run_as_root("sh", "-c", script, "sh", wanted.job.paths.service, paths.service)
        machine.run_as_root("systemctl", "daemon-reload")
        failure = ""
        try:
            machine.run_as_root("systemctl", "start", paths.service.name)
        except RequorumError as err:
            failure = err.message.removeprefix(f"{machine.name}: ")
        output = machine.read(paths.result, private=True)
    reports = [codec.decode(match[0].encode(), BackupProbe) for match in _REPORT.finditer(output)]
    stores = [(report.cluster, store) for report in reports for store in report.stores]
    if failure:
        failed = [store for _, store in stores if store.problem]
        # Without a report, the command's last lines are all that is known.
        reasons = [store.problem for store in failed] or output.splitlines()[-3:] or [failure]
        raise RequorumError(
            f"a timer on {machine.name} could not write its backups as {trial.job.user}: {_joined(reasons).text}",
            code="store-failed",
            changed="no timer was changed",
            hint=_joined([*(store.advice for store in failed), *_advice(wanted, variables)]),
        )
    texts = dict.fromkeys(text[:_MAX_TEXT] for report in reports for text in report.warnings)
    warnings = [Reason(code="store-test-warned", text=f"{machine.name}: {text}") for text in texts]
    notes = tuple(store.note(cluster)[:_MAX_TEXT] for cluster, store in stores if store.empty)
    return replace(wanted, problems=(*wanted.problems, *warnings), notes=notes)


def _joined(texts: Sequence[str | Hint]) -> Hint:
    """Join what several machines or stores report, and state each part once."""
    bounded = join_hints(Hint(text).edited(lambda it: it.removeprefix("error: ")[:_MAX_TEXT]) for text in texts)
    return bounded.edited(lambda text: "; ".join(dict.fromkeys(text.split("; "))))


def _advice(wanted: Installation, variables: str) -> Iterator[str]:
    if wanted.uses_s3 and not environment.has_aws_login(variables):
        yield "the service has no AWS keys of its own: supply them with `--env-file FILE`"
    if wanted.uses_ssh:
        yield f"for a HOST:/PATH store, {wanted.job.user} needs the store's host key, and a key that works without an agent"


@contextlib.contextmanager
def _temporary(trial: Installation) -> Iterator[None]:
    """Remove the test's unit and credentials afterward. They are under /run, so a reboot removes them too."""
    machine, paths = trial.machine, trial.job.paths
    script = (
        'systemctl stop "${1##*/}"; systemctl reset-failed "${1##*/}"; rm -rf "$1" "$1.d" "$2" "$3" || exit; '
        'rmdir "${2%/*}"; systemctl daemon-reload'
    )
    try:
        yield
    finally:
        machine.run_as_root("sh", "-c", script, "sh", paths.service, paths.settings, paths.result)
