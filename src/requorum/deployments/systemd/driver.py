"""The driver for etcd running as a systemd unit.

The fence is a drop-in (see :mod:`requorum.hosts.system.systemd`). Settings are changed in the files that define them
(see :mod:`requorum.deployments.systemd.editing`).
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.deployments import configfile, hostfile, settings
from requorum.deployments.config import MemberConfig
from requorum.deployments.systemd import finding, observation, old_drop_in, unitfile, unitsettings
from requorum.deployments.systemd.editing import Draft, Reader
from requorum.deployments.systemd.values import SystemdDeployment, UnitSpec
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files, processes, systemd, unit_endings
from requorum.hosts.system.ending import Ending

FLAGS_SECONDS = 20.0
STARTS_WHEN_UNFENCED = False
_BOOTSTRAP = ("initial-cluster", "initial-cluster-state", "initial-cluster-token")
"""The settings that etcd ignores once it has a WAL."""


def find(host: Connection, spec: UnitSpec) -> SystemdDeployment | None:
    """Discover how a systemd unit runs etcd. Return None if the unit is not installed.

    If the unit's setup is not supported, the result's ``odd`` field gives the reason.
    """
    unit = unitfile.show(host, spec.unit)
    return unitsettings.build_deployment(host, unit) if unit.installed else None


def find_others(host: Connection) -> list[SystemdDeployment]:
    """Return the installed units, other than the default one, that might run etcd."""
    names = [name for name in finding.list_units(host) if name != UnitSpec().unit]
    units = [unit for unit in host.call(systemd.show_units, names) if unit.installed]
    # An alias has the unit file of another name.
    own = [
        unit for unit in units if Path(unit.fragment).stem.partition("@")[0] == Path(unit.name).stem.partition("@")[0]
    ]
    return [unitsettings.build_deployment(host, unit) for unit in own]


def read_config(host: Connection, deployment: SystemdDeployment) -> MemberConfig:
    """Read the member's configuration. Raises RequorumError if it is unreadable, unsupported or incomplete."""
    config = unitsettings.read_config(host, deployment)
    return replace(config, hazards=config.hazards + old_drop_in.hazards(host, deployment, unitsettings.read_written))


def fenced_by(host: Connection, deployment: SystemdDeployment) -> str:
    """Return the ID of the run that fenced the member, or an empty string if the member is not fenced."""
    return host.call(systemd.find_fencing_run, deployment.unit)


def prepare_fence(host: Connection, deployment: SystemdDeployment) -> None:
    """Add a start condition to the unit, so that the unit can be fenced later without a ``daemon-reload``.

    The condition has no effect until the unit is fenced. :func:`clear_temporary_settings` removes the condition.
    """
    batching.later(host, systemd.prepare, deployment.unit)


def fence(host: Connection, deployment: SystemdDeployment, run: str) -> None:
    """Stop the unit and prevent systemd from starting it, taking over any other run's fence."""
    if deployment.observed:
        observation.keep(host, deployment.unit, deployment.observed)
    batching.later(host, systemd.fence, [deployment.unit], run)
    batching.presume(host, partial(systemd.find_fencing_run, deployment.unit), run)


def verify_fence(host: Connection, deployment: SystemdDeployment, _: Path, directories: Sequence[Path]) -> str:
    """Try to start the fenced unit. Raises RequorumError if it starts or a process is using ``directories``."""
    state = batching.later(host, systemd.verify_fence, deployment.unit)
    running = host.call(processes.find_holders, list(directories))
    if running:
        raise RequorumError(
            f"the fence is not effective: {running[0].command!r} (pid {running[0].pid}) is using the member's files",
            hint=f"find and stop whatever is starting etcd independently of {deployment.unit}",
        )
    return state()


def lift_fence(
    host: Connection, deployment: SystemdDeployment, run: str, changes: Mapping[str, str], temporary: Mapping[str, str]
) -> None:
    """Apply ``changes`` to the configuration and lift the fence, keeping the original files for a rollback.

    The ``temporary`` settings last until :func:`clear_temporary_settings` or the next boot. They are passed as
    environment variables, so they cannot override a flag or a config file.
    """
    change_settings(host, deployment, run, changes)
    flags = settings.from_flags(unitsettings.read_invocation(host, deployment).argv)
    lines = [f"{settings.variable_name(name)}={value}\n" for name, value in temporary.items() if name not in flags]
    host.call(systemd.release, [deployment.unit], "" if deployment.config else "".join(lines))
    if deployment.observed:
        observation.discard(host, deployment.unit)


def change_settings(host: Connection, deployment: SystemdDeployment, run: str, changes: Mapping[str, str]) -> None:
    """Change settings for the next start, keeping the original files for a rollback."""
    edit_files(host, deployment, run, changes, unitsettings.read_written)


def edit_files(
    host: Connection, deployment: SystemdDeployment, run: str, changes: Mapping[str, str], reader: Reader
) -> None:
    """Change the settings that ``reader`` finds in a unit, keeping the original files for a rollback.

    A bootstrap setting that cannot be edited is skipped. A caller that needs one must ask :func:`uneditable` first.
    """
    if not changes:
        return
    deployment = _with_unit_files(host, deployment)
    texts, failed = _draft(host, deployment, changes, reader)
    if needed := [f"{name} to {changes[name]}" for name in failed if name not in _BOOTSTRAP]:
        raise RequorumError(
            f"{host.name}: cannot edit the settings of {deployment.unit}",
            hint=f"set {', '.join(needed)} in {deployment.edited_at}, restart the unit, then rerun the command",
        )
    _write(host, texts, run)
    if _has_set_aside_unit_file(host, deployment, run):  # also if an earlier attempt ended before the reload
        host.call(systemd.reload_units)


def uneditable(
    host: Connection, deployment: SystemdDeployment, changes: Mapping[str, str], reader: Reader
) -> list[str]:
    """Return the settings in ``changes`` that :func:`change_settings` cannot make. Nothing is changed."""
    return _draft(host, _with_unit_files(host, deployment), changes, reader)[1]


def _draft(
    host: Connection, deployment: SystemdDeployment, changes: Mapping[str, str], reader: Reader
) -> tuple[dict[str, str], list[str]]:
    """Return the new text of each file that must change, and the settings that cannot be edited."""
    if deployment.fixed:
        return {}, list(changes)
    if path := deployment.config:
        return {path: hostfile.decode(configfile.edit(hostfile.read(host, path), changes, path))}, []
    draft = Draft(host, deployment, reader)
    failed = [name for name, value in changes.items() if not draft.change(name, value)]
    return draft.texts, failed


def _write(host: Connection, texts: Mapping[str, str], run: str) -> None:
    """Replace files, with their owners and modes. A symbolic link stays, and its target is replaced."""
    for name, text in texts.items():
        path = hostfile.resolve(host, name)
        original, content = files.aside_path(path, run), hostfile.encode(text)
        host.call(files.keep_original, path, run)
        host.call(files.write_with_metadata, path, content, original)
        hostfile.presume(host, name, content)
        batching.presume(host, partial(files.check_exists, original), True)


def remove_old_drop_in(host: Connection, deployment: SystemdDeployment, run: str, reader: Reader) -> None:
    """Move the settings that an earlier release put in a drop-in to the unit's own files, and remove the drop-in."""
    path = old_drop_in.path_in(deployment)
    draft, kept, _ = old_drop_in.compare(host, deployment, reader)
    if failed := [f"{name} to {value}" for name, value in kept.items() if not draft.change(name, value)]:
        raise RequorumError(
            f"{host.name}: cannot edit the settings of {deployment.unit}",
            hint=f"set {', '.join(failed)} in {deployment.unit_files[0]}, then rerun the command",
        )
    _write(host, {name: text for name, text in draft.texts.items() if name != path}, run)
    _remove_drop_in(host, Path(path))
    for changed in _with_targets(host, list(draft.texts)):
        host.call(files.remove_created, files.aside_path(changed, run))


def _remove_drop_in(host: Connection, path: Path) -> None:
    host.call(files.remove_created, path)
    host.call(files.remove_if_empty, path.parent)
    host.call(systemd.reload_units)


def clear_temporary_settings(host: Connection, deployment: SystemdDeployment) -> None:
    """Remove the settings that applied only to the first start, and undo :func:`prepare_fence`."""
    host.call(systemd.clear_overrides, deployment.unit)


def _with_unit_files(host: Connection, deployment: SystemdDeployment) -> SystemdDeployment:
    """Return the deployment with its unit files, which the plans of earlier releases lack."""
    if deployment.unit_files:
        return deployment
    (unit,) = host.call(systemd.show_units, [deployment.unit])
    return replace(deployment, unit_files=unitfile.paths_of(unit))


def _with_targets(host: Connection, names: Sequence[str]) -> list[Path]:
    """Return the paths and their link targets. Earlier releases set aside the link itself."""
    return list(dict.fromkeys(path for name in names for path in (Path(name), hostfile.resolve(host, name))))


def _has_set_aside_unit_file(host: Connection, deployment: SystemdDeployment, run: str) -> bool:
    paths = _with_targets(host, deployment.unit_files)
    return any(batching.expect(False, host, files.check_exists, files.aside_path(path, run)) for path in paths)


def _changeable_files(host: Connection, deployment: SystemdDeployment) -> list[Path]:
    """Return every file that a run may have changed."""
    return _with_targets(host, [*deployment.files, *deployment.unit_files])


def restore_config(host: Connection, deployment: SystemdDeployment, run: str, holder: str = "") -> None:
    """Restore the original configuration and lift the fence, without starting the unit.

    If ``holder`` is given, the unit stays fenced instead, and the run with that ID becomes the owner of the fence.
    """
    deployment = _with_unit_files(host, deployment)
    if _has_set_aside_unit_file(host, deployment, run):
        prepare_fence(host, deployment)  # removing this below reloads systemd, also after an interruption
    for path in _changeable_files(host, deployment):
        host.call(files.restore_original, path, run)
    drop_in = systemd.drop_in_dir(deployment.unit) / systemd.SETTINGS
    if host.call(files.check_exists, drop_in) and f"run {run}" in hostfile.decode(hostfile.read(host, drop_in)):
        _remove_drop_in(host, drop_in)  # the run is from an earlier release
    if holder:
        fence(host, deployment, holder)
    clear_temporary_settings(host, deployment)
    if not holder:
        host.call(systemd.unfence, [deployment.unit])
        observation.discard(host, deployment.unit)


def stop(host: Connection, deployment: SystemdDeployment, directories: Sequence[Path]) -> tuple[int, ...]:
    """Stop the unit and any stray etcd that uses ``directories``. Return the PIDs of stray processes."""
    host.call(systemd.stop, deployment.unit)
    return batching.expect((), host, processes.stop_holders, list(directories))


def start(host: Connection, deployment: SystemdDeployment, _: Path) -> None:
    """Start the unit without waiting, because a Type=notify unit becomes active only once the cluster has quorum."""
    host.call(systemd.record_invocation, deployment.unit)
    host.call(systemd.start, [deployment.unit], wait=False)


def start_blocker(host: Connection, deployment: SystemdDeployment) -> str:
    """Return a flag problem that would prevent the member from starting, or an empty string."""
    read_config(host, deployment)  # raises if the settings are invalid
    return _flag_problem(host, deployment)


def _flag_problem(host: Connection, deployment: SystemdDeployment) -> str:
    """Return etcd's error if it rejects the configured flags, or an empty string.

    The check runs etcd with ``--version`` added. etcd then parses its flags and exits without starting a server or
    reading any variable or file.
    """
    argv = unitsettings.read_invocation(host, deployment).argv
    if not argv[0]:  # the journal does not show the binary
        return ""
    flags = [flag for flag in settings.parse_flags(argv) if flag.name != "version"]
    words = [word for flag in flags for word in argv[flag.position : flag.position + flag.count]]
    try:
        batching.later(host, commands.run, [argv[0], "--version", *words], seconds=FLAGS_SECONDS, cwd="/")
    except commands.ProgramError as err:
        error = next((line for line in err.detail.splitlines() if line.strip()), "") or str(err)
        return f"{argv[0]} failed with the flags from {deployment.exec_at}: {error[:300]}"
    return ""


def failure_reason(host: Connection, deployment: SystemdDeployment, _: Sequence[Path]) -> str:
    """Return why the member stopped after being started, or an empty string if it is running."""
    (unit,) = host.call(systemd.show_units, [deployment.unit])
    if unit.main_pid:
        return ""
    return host.call(unit_endings.explain, deployment.unit, "etcd")


def remove_set_aside(host: Connection, deployment: SystemdDeployment, run: str) -> None:
    """Delete the configuration files that ``run`` set aside."""
    for path in _changeable_files(host, _with_unit_files(host, deployment)):
        host.call(files.remove_created, files.aside_path(path, run))


def read_ending(host: Connection, deployment: SystemdDeployment, _: bool) -> Ending:
    """Return how the unit's etcd last ended."""
    return host.call(unit_endings.read, deployment.unit, "etcd")


def read_server_logs(host: Connection, deployment: SystemdDeployment, lines: int) -> dict[str, str]:
    """Return the last lines of the unit's systemd journal."""
    return {"etcd.log": host.call(systemd.read_log_or_error, deployment.unit, lines)}


def extract_binaries(_: Connection, __: SystemdDeployment, ___: Sequence[str], ____: Path) -> tuple[str, ...]:
    """Return no binaries, because the unit has no container image."""
    return ()
