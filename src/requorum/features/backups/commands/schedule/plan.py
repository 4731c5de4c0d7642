"""Check a machine, and work out what a schedule needs there. Nothing is changed."""

import os
import pwd
import re
import socket
import sys
import zlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from requorum.base.errors import Refused, RequorumError, UsageError
from requorum.base.messages.phrases import join_names
from requorum.base.messages.reasons import Reason
from requorum.base.runtime.state import file_key
from requorum.base.shell import shellwords
from requorum.deployments.systemd import exec_line
from requorum.features.backups.commands.schedule import program
from requorum.features.backups.commands.schedule.machines import Machine
from requorum.features.backups.commands.targets import require_valid_settings
from requorum.features.backups.schedule import environment, node_files, units
from requorum.features.backups.schedule.units import Job, Paths
from requorum.hosts import launchers
from requorum.hosts.credentials import Credentials
from requorum.hosts.launchers import SEARCH_PATH
from requorum.inventory import owners, signers
from requorum.inventory.backups import BackupSettings, scheme_of
from requorum.inventory.fields import CONTROL_CHARS
from requorum.inventory.inventory import Host, Inventory
from requorum.operations.hosts import ALL, ClusterAccess

CREATE = ("backup", "create", "--if-due", "--prune", "--cluster", ALL)
PROBE = ("backup", "probe", "--cluster", ALL)
ARCHIVE = ("backup", "archive", "--follow", "--cluster", ALL)
_SIGN = ("backup", "sign", "--all")
_READ_ONLY = ("/etc/", "/usr/", "/boot/")


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleOptions:
    """The options of ``requorum backup schedule``."""

    on: tuple[str, ...] = ()
    run_as: str = ""
    program: str = ""
    env_file: Path | None = None
    dry_run: bool = False
    image: str = ""
    sign: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Installation:
    """The schedule for one machine. ``private`` holds the files of the settings directory, by name.

    ``trial`` is the same service with ``backup probe`` as its command, or None if the program lacks that.
    """

    machine: Machine
    job: Job
    variables: Mapping[str, str] = field(repr=False)
    private: Mapping[str, str] = field(default_factory=dict, repr=False)
    units: Mapping[Path, str] = field(default_factory=dict)
    problems: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()
    copy: program.Copy | None = None
    trial: "Installation | None" = None
    uses_s3: bool = False
    uses_ssh: bool = False


def require_schedule(settings: BackupSettings) -> None:
    """Raise UsageError unless the settings are valid, and have a period."""
    require_valid_settings(settings)
    if not settings.every:
        raise UsageError(
            "the inventory has no backup schedule",
            hint="add `backups: {every: 6h}` to requorum.yaml, which `requorum init` writes, or "
            "`requorum_backups: {every: 6h}` to group_vars/all",
        )


def require_valid(access: ClusterAccess, options: ScheduleOptions) -> None:
    """Raise UsageError if the inventory and options cannot make a working schedule."""
    settings = access.inventory.backups
    require_schedule(settings)
    if options.image:
        raise UsageError("--image applies only to the CronJob of a StatefulSet")
    if options.on and not settings.stores:
        raise UsageError("a schedule on the nodes needs a store", hint="set `backups.stores` in the inventory")
    if options.on and options.run_as not in ("", "root"):
        raise UsageError("--run-as cannot be used with --on: only root can read a member's certificates")
    if options.program and not os.path.isabs(options.program):
        raise UsageError("--program must be an absolute path")
    if not options.on and access.where.password():
        raise UsageError(
            "a timer cannot enter the hosts' sudo password",
            hint="install the timers on the nodes with `--on all`, or allow sudo without a password",
        )


def digest(inventory: Inventory, node: Host | None) -> str:
    """Hash the settings that are fixed at installation. This machine's service reads the others at every run."""
    if node:
        return file_key(node_files.inventory_text(inventory, node))
    at = [str(inventory.backups.at)] if inventory.backups.at else []
    at += [f"archive {inventory.backups.archive.every}"] if inventory.backups.archive else []
    return file_key(str(inventory.backups.every), *at, *_writable(inventory))


def changed_settings(service: str, inventory: Inventory, machine: Machine) -> Iterator[Reason]:
    """Yield a problem if the unit text ``service`` was installed with other settings than the inventory has."""
    has_copy = units.setting(service, units.INVENTORY_KEY).strip('"') == str(Paths(inventory.backup_name).inventory)
    if has_copy == bool(machine.node):
        current, command = {digest(inventory, machine.node)}, command_for(machine)
    elif has_copy and not inventory.backups_only:  # this machine is one of the nodes
        current, command = {digest(inventory, host) for host in inventory.hosts}, command_for(machine, "--on", "HOST")
    else:
        return
    if units.setting(service, units.DIGEST_KEY) not in current:
        text = f"{machine.name}: the timer was installed with other settings than the inventory has; run `{command}`"
        yield Reason(code="settings-changed", text=text)


def prepare(
    access: ClusterAccess, machine: Machine, options: ScheduleOptions, variables: Mapping[str, str]
) -> Installation:
    """Plan a machine's schedule, with the operator's extra ``variables``. Raises RequorumError if it cannot work."""
    version = machine.systemd_version()
    if not version and not options.dry_run:
        raise RequorumError(
            f"{machine.name} does not run systemd",
            hint=f"choose other machines with `--on HOST`, or run `{shellwords.requorum(*CREATE)}` from cron",
        )
    paths = Paths(access.inventory.backup_name)
    start, copy = _program(machine, options, paths, access.inventory.backups)

    def build(paths: Paths, command: tuple[str, ...]) -> Installation:
        if machine.node:
            return _for_node(access, machine, machine.node, options, paths, (*start, *command))
        return _for_bastion(access, machine, options, paths, (*start, *command))

    plan = build(paths, CREATE)
    job = plan.job
    if any(map(CONTROL_CHARS.search, (*job.argv, job.directory))) or "=" in job.argv[0]:
        raise UsageError("a path cannot be used in a systemd unit", hint="remove its control characters or `=`")
    other = units.setting(machine.read(job.paths.service), units.INVENTORY_KEY)
    if other not in ("", exec_line.quote_word(job.inventory)):
        raise Refused(
            f"{machine.name} already has a schedule named {job.paths.cluster}, for the inventory {other[:200]}",
            code="schedule-conflict",
            hint="if that is another cluster, give this one its own `backups.name`; otherwise run "
            f"`{command_for(machine, '--remove')}` first",
        )
    texts = {job.paths.service: units.service_text(job, version or sys.maxsize), job.paths.timer: units.timer_text(job)}
    if access.inventory.backups.archive:
        texts[paths.archiver] = units.archiver_text(build(paths, ARCHIVE).job)
    names = () if machine.node else (signers.SIGNERS_VARIABLE, signers.KEY_VARIABLE)  # a node gets them as settings
    signing = {name: os.environ[name] for name in names if name in os.environ}
    merged = environment.merge(plan.variables, signing | dict(variables))
    warnings = tuple(_warnings(access.inventory, machine, job, merged))
    trial = None
    if not options.program or program.has_command(machine, options.program, PROBE):
        trial = build(replace(paths, trial=True), (*PROBE, "-o", "json"))
        trial = replace(
            trial, variables=merged, units={trial.job.paths.service: units.service_text(trial.job, version)}
        )
    stores = [store.url for store in access.inventory.backups.stores]
    uses_ssh = any(not (scheme_of(url) or url.startswith(("/", f"{machine.name}:"))) for url in stores)
    plan = replace(plan, copy=copy, trial=trial, uses_s3=_uses_s3(access.inventory), uses_ssh=uses_ssh)
    return replace(plan, units=texts, variables=merged, problems=warnings)


def _program(
    machine: Machine, options: ScheduleOptions, paths: Paths, settings: BackupSettings
) -> tuple[tuple[str, ...], program.Copy | None]:
    """Return the words that start requorum on a machine, and the copy that this needs, if any."""
    # An earlier release lacks the command that came with a setting, and would reject that setting.
    needed = _SIGN if settings.signing else ARCHIVE if settings.archive else None
    if options.program:
        return (program.require_named(machine, options.program, needed or CREATE),), None
    if machine.connection.local:
        return program.running(), None
    if (own := program.installed(machine)) and program.has_command(machine, own, needed or PROBE):
        return (own,), None
    copy = program.plan_copy(machine, paths)
    return (copy.program,), copy


def command_for(machine: Machine, *flags: str) -> str:
    """Return the schedule command that acts on one machine."""
    return shellwords.requorum("backup", "schedule", *flags, *(("--on", machine.name) if machine.node else ()))


def _for_bastion(
    access: ClusterAccess, machine: Machine, options: ScheduleOptions, paths: Paths, argv: tuple[str, ...]
) -> Installation:
    inventory, origin = access.inventory, access.inventory.after_recovery.origin
    try:
        user = pwd.getpwnam(options.run_as) if options.run_as else pwd.getpwuid(os.geteuid())
    except KeyError:
        raise UsageError(f"user {options.run_as or os.geteuid()!r} does not exist on this machine") from None
    flags = {
        "-i": origin.path,
        "--hosts": access.where.hosts,
        "--user": origin.user,
        "--private-key": origin.key,
        "--etcd-dir": str(access.where.etcd_dir.absolute()) if access.where.etcd_dir else "",
    }
    job = Job(
        paths=paths,
        argv=(*argv, *(word for pair in flags.items() if pair[1] for word in pair)),
        inventory=str(inventory.path),
        every=inventory.backups.every,
        at=inventory.backups.at,
        phase=zlib.crc32(socket.gethostname().encode()) / 2**32,
        digest=digest(inventory, None),
        user=user.pw_name if re.fullmatch(r"[a-z_][a-z0-9_-]*", user.pw_name) else str(user.pw_uid),
        directory=os.getcwd(),  # for ansible.cfg and relative key files
        writable=_writable(inventory),
        beside_member=any(host.address.local for host in inventory.hosts),
    )
    variables = environment.inherited(os.environ, s3=_uses_s3(inventory), same_user=user.pw_uid == os.geteuid())
    return Installation(machine=machine, job=job, variables=variables | environment.etcd_login(_credentials(access)))


def _for_node(
    access: ClusterAccess, machine: Machine, node: Host, options: ScheduleOptions, paths: Paths, argv: tuple[str, ...]
) -> Installation:
    inventory, own = access.inventory, machine.connection.local and not options.program
    everyone = replace(access.where, hosts="").inventory() if access.where.hosts else inventory
    turns = sorted(host.name for host in everyone.hosts if "etcd" in host.roles)
    job = Job(
        paths=paths,
        argv=argv,
        # With -i, hints in the journal would suggest a restore with this inventory of one host.
        environment=(f"REQUORUM_INVENTORY={paths.inventory}",),
        inventory=str(paths.inventory),
        every=inventory.backups.every,
        at=inventory.backups.at,
        phase=turns.index(node.name) / len(turns),
        digest=digest(inventory, node),
        writable=_writable(inventory, node.name),
        beside_member=True,
    )
    private, credentials = node_files.build(everyone, node, paths), _credentials(access)
    if credentials and credentials.optional:
        credentials = None  # etcdctl's variables on this machine say nothing about a node
    elif credentials and credentials.pem:
        pem = paths.settings / "etcd-client.pem"
        private[pem.name], credentials = credentials.pem, replace(credentials, cert=str(pem), key=str(pem))
    variables = environment.inherited(os.environ, s3=_uses_s3(inventory), same_user=False) if own else {}
    variables |= {"PATH": SEARCH_PATH} | environment.etcd_login(credentials)
    return Installation(machine=machine, job=job, variables=variables, private=private)


def _credentials(access: ClusterAccess) -> Credentials | None:
    return next((access.connections[name].credentials for name in access.connections.names()), None)


def _uses_s3(inventory: Inventory) -> bool:
    return any(scheme_of(store.url) == "s3" for store in inventory.backups.stores)


def _writable(inventory: Inventory, node: str = "") -> tuple[str, ...]:
    urls = (store.url.removeprefix(f"{node}:") for store in inventory.backups.stores)
    return tuple(url for url in urls if url.startswith(_READ_ONLY))


def _warnings(inventory: Inventory, machine: Machine, job: Job, variables: Mapping[str, str]) -> Iterator[Reason]:
    settings = inventory.backups
    left_out = not machine.node and os.environ.get("AWS_SESSION_TOKEN") and "AWS_ACCESS_KEY_ID" not in variables
    if _uses_s3(inventory) and (left_out or variables.get("AWS_SESSION_TOKEN")):
        text = f"the AWS keys are temporary{', and were not saved' if left_out else ''}"
        yield Reason(code="temporary-credentials", text=f"{text}; supply permanent ones with `--env-file FILE`")
    if not machine.node:
        if reason := owners.distrust_reason(inventory.path) if job.user == "root" else "":
            text = f"{reason}; whoever can change the inventory can run commands as root through the timer"
            yield Reason(code="inventory-not-trusted", text=text)
        return
    if not machine.connection.local and all(store.url.startswith("/") for store in settings.stores):
        text = (
            "every store is a directory on the node itself: unless it is a shared mount, the backups are lost with the "
            "node, and `requorum restore latest` does not see them from this machine; add an S3 or HOST:/PATH store"
        )
        yield Reason(code="store-on-node", text=text)
    if settings.include_secrets and (unread := [host.name for host in inventory.hosts if "etcd" not in host.roles]):
        text = (
            f"timers on the etcd hosts cannot back up the keys of {join_names(unread)}; run `requorum backup create` on "
            "this machine now and whenever those keys change, and pruning keeps that backup"
        )
        yield Reason(code="host-files-missing", text=text)
    if settings.heartbeat and launchers.launch_error(machine.connection, settings.heartbeat[0], variables["PATH"]):
        yield Reason(code="heartbeat-missing", text=f"{machine.name} lacks the heartbeat's program; install it there")
