"""The driver for etcd running as a systemd unit, as installed by Kubespray.

The fence is a drop-in (see :mod:`requorum.hosts.system.systemd`). Settings from an env file or config file are changed
in that file. Flags in ExecStart are overridden in a separate drop-in that requorum owns.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path

from requorum.deployments import configfile, envfile, hostfile, name_resolution, settings
from requorum.deployments.config import MemberConfig
from requorum.deployments.systemd import exec_line, unitsettings
from requorum.deployments.systemd.unitsettings import Invocation
from requorum.deployments.systemd.values import SystemdDeployment, UnitSpec
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files, processes, systemd

FLAGS_SECONDS = 20.0
STARTS_WHEN_UNFENCED = False


def find(host: Connection, spec: UnitSpec) -> SystemdDeployment | None:
    """Discover how a systemd unit runs etcd. Return None if the unit is not installed.

    If the unit's setup is not supported, the result's ``odd`` field gives the reason.
    """
    (unit,) = host.call(systemd.show_units, [spec.unit])
    return unitsettings.build_deployment(host, unit) if unit.installed else None


def read_config(host: Connection, deployment: SystemdDeployment) -> MemberConfig:
    """Read the member's configuration. Raises RequorumError if it is unreadable, unsupported or incomplete."""
    return unitsettings.read_config(host, deployment)


def fenced_by(host: Connection, deployment: SystemdDeployment) -> str:
    """Return the ID of the run that fenced the member, or an empty string if the member is not fenced."""
    return host.call(systemd.find_fencing_run, deployment.unit)


def prepare_fence(host: Connection, deployment: SystemdDeployment) -> None:
    """Add a start condition to the unit, so that the unit can be fenced later without a ``daemon-reload``.

    The condition has no effect until the unit is fenced. :func:`clear_temporary_settings` removes the condition.
    """
    host.call(systemd.prepare, deployment.unit)


def fence(host: Connection, deployment: SystemdDeployment, run: str) -> None:
    """Stop the unit and prevent systemd from starting it, taking over any other run's fence."""
    host.call(systemd.fence, [deployment.unit], run)


def verify_fence(host: Connection, deployment: SystemdDeployment, _: Path, directories: Sequence[Path]) -> str:
    """Try to start the fenced unit. Raises RequorumError if it starts or a process is using ``directories``."""
    state = host.call(systemd.verify_fence, deployment.unit)
    running = host.call(processes.find_holders, list(directories))
    if running:
        raise RequorumError(
            f"the fence is not effective: {running[0].command!r} (pid {running[0].pid}) is using the member's files",
            hint=f"find and stop whatever is starting etcd independently of {deployment.unit}",
        )
    return state


def lift_fence(
    host: Connection, deployment: SystemdDeployment, run: str, changes: Mapping[str, str], temporary: Mapping[str, str]
) -> None:
    """Apply ``changes`` to the configuration and lift the fence, keeping the original files for a rollback.

    The ``temporary`` settings last until :func:`clear_temporary_settings` or the next boot. They are passed as
    environment variables, so they cannot override a flag or a config file.
    """
    change_settings(host, deployment, run, changes)
    flags = settings.from_flags(unitsettings.read_invocation(host, deployment).command.argv)
    lines = [f"{settings.variable_name(name)}={value}\n" for name, value in temporary.items() if name not in flags]
    host.call(systemd.release, [deployment.unit], "" if deployment.config else "".join(lines))


def change_settings(host: Connection, deployment: SystemdDeployment, run: str, changes: Mapping[str, str]) -> None:
    """Change settings for the next start, keeping the original files for a rollback."""
    if changes and deployment.config:
        hostfile.rewrite(host, deployment.config, run, lambda raw: configfile.edit(raw, changes, deployment.config))
    elif changes:
        _change_flags_and_variables(host, deployment, run, changes)


def clear_temporary_settings(host: Connection, deployment: SystemdDeployment) -> None:
    """Remove the settings that applied only to the first start, and undo :func:`prepare_fence`."""
    host.call(systemd.clear_overrides, deployment.unit)


def _change_flags_and_variables(
    host: Connection, deployment: SystemdDeployment, run: str, changes: Mapping[str, str]
) -> None:
    """Change each setting at its source: an ExecStart flag, a variable that expands to flags, or an ETCD_* variable."""
    invocation = unitsettings.read_invocation(host, deployment)
    etcd_command = invocation.command
    flags = settings.from_flags(etcd_command.argv)
    by_flag = {name: value for name, value in changes.items() if name in flags}
    inline = {
        settings.variable_name(name): value
        for name, value in changes.items()
        if name not in flags and settings.variable_name(name) in etcd_command.environment
    }
    by_variable = {
        variable: value
        for name, value in changes.items()
        if name not in flags and (variable := settings.variable_name(name)) not in inline
    }
    flag_variables, by_flag = _change_flag_variables(deployment, invocation, by_flag)
    by_variable.update(flag_variables)
    lines = [f"# requorum run {run}", "[Service]"]
    if by_variable and (path := _choose_env_file(host, deployment, set(by_variable))):
        hostfile.rewrite(host, path, run, lambda raw: hostfile.encode(envfile.edit(hostfile.decode(raw), by_variable)))
    elif by_variable:
        lines += [
            f"Environment={exec_line.quote_word(f'{name}={value}', literal=False)}"
            for name, value in by_variable.items()
        ]
    if by_flag or inline:
        keep_variables = (
            not etcd_command.wrapped
            and deployment.expands
            and set(by_flag) <= set(settings.from_flags(deployment.argv))
        )
        words = (
            settings.with_flags(deployment.argv, by_flag)
            if keep_variables
            else etcd_command.with_argv(settings.with_flags(etcd_command.argv, by_flag), inline)
        )
        lines += ["ExecStart=", f"ExecStart={deployment.prefix}{exec_line.join(words, literal=not keep_variables)}"]
    if len(lines) > 2:
        host.call(files.keep_original, settings_path(deployment), run)
        host.call(systemd.write_settings, deployment.unit, "\n".join(lines) + "\n")


def _change_flag_variables(
    deployment: SystemdDeployment, invocation: Invocation, changes: Mapping[str, str]
) -> tuple[dict[str, str], dict[str, str]]:
    """Apply ``changes`` to variables such as ``$ETCD_OPTS`` that expand to flags in ExecStart.

    Return the new values of those variables, and the changes that remain to be applied.
    """
    variables: dict[str, str] = {}
    remaining = dict(changes)
    for word in deployment.argv if deployment.expands and not invocation.command.wrapped else ():
        if not exec_line.is_bare_variable(word) or invocation.locations.get(word[1:]) is None:
            continue
        words = ["", *exec_line.expand([word], invocation.variables)]
        matching = {name: value for name, value in changes.items() if name in settings.from_flags(words)}
        if matching:
            variables[word[1:]] = exec_line.join_value(settings.with_flags(words, matching)[1:])
            remaining = {name: value for name, value in remaining.items() if name not in matching}
    return variables, remaining


def _choose_env_file(host: Connection, deployment: SystemdDeployment, names: set[str]) -> Path | None:
    """Return the env file in which to set the variables ``names``, or None if the unit has no usable env file.

    Prefer the last file that already sets one of the variables. Otherwise choose the last usable file.
    """
    parsed = []
    for path in (Path(file.lstrip("-")) for file in reversed(deployment.env_files)):
        if systemd.is_temporary_env_file(path):
            continue
        try:
            parsed.append((path, envfile.parse(envfile.read(host, str(path)))))
        except (FileNotFoundError, NotADirectoryError, IsADirectoryError, envfile.Rejected):
            continue
    return next((path for path, variables in parsed if names & set(variables)), parsed[0][0] if parsed else None)


def settings_path(deployment: SystemdDeployment) -> Path:
    """Return the path of the drop-in that holds requorum's setting overrides."""
    return systemd.drop_in_dir(deployment.unit) / systemd.SETTINGS


def _config_files(deployment: SystemdDeployment) -> list[Path]:
    """Return the unit's env files and config file, any of which a run may have changed."""
    paths = [*deployment.env_files, *([deployment.config] if deployment.config else [])]
    return [Path(path.lstrip("-")) for path in paths]


def restore_config(host: Connection, deployment: SystemdDeployment, run: str, holder: str = "") -> None:
    """Restore the original configuration and lift the fence, without starting the unit.

    If ``holder`` is given, the unit stays fenced instead, and the run with that ID becomes the owner of the fence.
    """
    for path in _config_files(deployment):
        host.call(files.restore_original, path, run)
    drop_in = settings_path(deployment)
    if host.call(files.check_exists, files.aside_path(drop_in, run)):
        host.call(files.restore_original, drop_in, run)
    elif host.call(files.check_exists, drop_in) and f"run {run}" in hostfile.decode(hostfile.read(host, drop_in)):
        host.call(systemd.write_settings, deployment.unit, "")
    if holder:
        fence(host, deployment, holder)
    clear_temporary_settings(host, deployment)
    if not holder:
        host.call(systemd.unfence, [deployment.unit])


def stop(host: Connection, deployment: SystemdDeployment, directories: Sequence[Path]) -> tuple[int, ...]:
    """Stop the unit and any stray etcd that uses ``directories``. Return the PIDs of stray processes."""
    host.call(systemd.stop, deployment.unit)
    return host.call(processes.stop_holders, list(directories))


def start(host: Connection, deployment: SystemdDeployment, _: Path) -> None:
    """Start the unit without waiting, because a Type=notify unit becomes active only once the cluster has quorum."""
    host.call(systemd.record_invocation, deployment.unit)
    host.call(systemd.start, [deployment.unit], wait=False)


def start_blocker(host: Connection, deployment: SystemdDeployment) -> str:
    """Return a DNS or flag problem that would prevent the member from starting, or an empty string."""
    return name_resolution.resolution_problem(host, read_config(host, deployment)) or _flag_problem(host, deployment)


def _flag_problem(host: Connection, deployment: SystemdDeployment) -> str:
    """Return etcd's error if it rejects the configured flags, or an empty string.

    The check runs etcd with ``--version`` added. etcd then parses its flags and exits without starting a server or
    reading any variable or file.
    """
    argv = unitsettings.read_invocation(host, deployment).command.argv
    flags = [flag for flag in settings.parse_flags(argv) if flag.name != "version"]
    words = [word for flag in flags for word in argv[flag.position : flag.position + flag.count]]
    try:
        host.call(commands.run, [argv[0], "--version", *words], seconds=FLAGS_SECONDS, cwd="/")
    except commands.ProgramError as err:
        error = next((line for line in err.detail.splitlines() if line.strip()), "") or str(err)
        return f"{argv[0]} failed with the flags from {deployment.exec_at}: {error[:300]}"
    return ""


def failure_reason(host: Connection, deployment: SystemdDeployment, _: Sequence[Path]) -> str:
    """Return why the member stopped after being started, or an empty string if it is running."""
    (unit,) = host.call(systemd.show_units, [deployment.unit])
    if unit.main_pid:
        return ""
    return f"{deployment.unit} is {unit.active} ({unit.sub}): {host.call(systemd.read_failure_reason, deployment.unit)}"


def remove_set_aside(host: Connection, deployment: SystemdDeployment, run: str) -> None:
    """Delete the configuration files that ``run`` set aside."""
    for path in [*_config_files(deployment), settings_path(deployment)]:
        host.call(files.remove_created, files.aside_path(path, run))


def supervisor_problem(_: Connection, __: SystemdDeployment) -> str:
    """Return an empty string. systemd itself needs no check, because a unit's failures appear in the systemd journal."""
    return ""


def read_server_logs(host: Connection, deployment: SystemdDeployment, lines: int) -> dict[str, str]:
    """Return the last lines of the unit's systemd journal."""
    return {"etcd.log": host.call(systemd.read_log_or_error, deployment.unit, lines)}


def extract_binaries(_: Connection, __: SystemdDeployment, ___: Sequence[str], ____: Path) -> tuple[str, ...]:
    """Return no binaries, because the unit has no container image."""
    return ()
