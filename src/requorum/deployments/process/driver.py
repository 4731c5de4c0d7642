"""The driver for a plain ``etcd --config-file CONFIG`` process, started manually or by any supervisor.

To fence the member, the config file is set aside and replaced with an invalid file that names the run. etcd then exits
before it touches the data dir, even after a reboot. :func:`verify_fence` checks that etcd rejects the file.

An etcd that is started without that config file cannot be fenced. Every step that moves data therefore first checks
that no process is using the files.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell import shellwords
from requorum.deployments import configfile, hazards, hostfile, settings
from requorum.deployments.config import MemberConfig
from requorum.deployments.process.values import ProcessDeployment, ProcessSpec
from requorum.etcd import server_messages
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, ending_logs, files, processes
from requorum.hosts.system.ending import Ending

FENCE_MARK = "# fenced by requorum run "
ORIGINAL_MARK = "# the member's own file: "
FENCE_CHECK_SECONDS = 10.0
SERVER_LOG_BYTES = 1 << 20
STARTS_WHEN_UNFENCED = False


def find(host: Connection, spec: ProcessSpec) -> ProcessDeployment:
    """Return the deployment that the inventory specifies, with its ``fenced_by`` field read from the host."""
    process = spec.assumed_deployment
    return replace(process, fenced_by=fenced_by(host, process))


def fenced_by(host: Connection, deployment: ProcessDeployment) -> str:
    """Return the ID of the run that fenced the member, or an empty string if the member is not fenced."""
    return _read_fence(host, deployment.config_file)[0]


def _read_fence(host: Connection, config: Path) -> tuple[str, str]:
    try:
        lines = hostfile.decode(hostfile.read(host, config)).splitlines()
    except (OSError, hostfile.OverLimit):
        return "", ""
    if len(lines) < 2 or not lines[0].startswith(FENCE_MARK):
        return "", ""
    return lines[0].removeprefix(FENCE_MARK).split(":")[0].strip(), lines[1].removeprefix(ORIGINAL_MARK)


def parked_file(deployment: ProcessDeployment, run: str) -> Path:
    """Return the path at which ``run`` keeps the member's original config file."""
    return files.aside_path(deployment.config_file, run)


def real_config_path(host: Connection, deployment: ProcessDeployment) -> Path:
    """Return the path of the member's real config file, which is the set-aside file while the member is fenced."""
    run, original = _read_fence(host, deployment.config_file)
    if run:
        return Path(original)
    # A run may have been killed between setting the file aside and putting the fence in its place.
    return host.call(files.locate_config, deployment.config_file)


def read_config(host: Connection, deployment: ProcessDeployment) -> MemberConfig:
    """Read the member's configuration. Raises RequorumError if the file is unreadable or incomplete."""
    path = real_config_path(host, deployment)
    try:
        raw = hostfile.read(host, path)
    except OSError as err:
        raise RequorumError(f"{path}: {err.strerror}") from err
    values = settings.from_yaml(raw, str(path))
    if values.get("data-dir"):  # reject relative paths, because the working directory is unknown
        values = settings.resolve_directories(values, "", str(path))
    config = settings.member_config(values, str(path))
    return hazards.with_hazards(config, hazards.from_config_file(hostfile.decode(raw), str(path)))


def prepare_fence(_: Connection, __: ProcessDeployment) -> None:
    """Do nothing, because fencing a plain process needs no preparation."""


def fence(host: Connection, deployment: ProcessDeployment, run: str) -> None:
    """Set the config file aside and replace it with one that etcd rejects. This is idempotent.

    If another run has fenced the member, take over its fence and the config file that it set aside.
    """
    holder, original = _read_fence(host, deployment.config_file)
    if holder == run:
        return
    aside = parked_file(deployment, run)
    if holder:
        host.call(files.rename_durably, Path(original), aside)
    elif not host.call(files.check_exists, aside):
        host.call(files.rename_durably, deployment.config_file, aside)
    text = (
        f"{FENCE_MARK}{run}: etcd must not start here now\n"
        f"{ORIGINAL_MARK}{aside}\n"
        f"# Run `requorum resume {run}` to continue, or `requorum rollback {run}` to undo.\n"
        f"fenced-by-requorum\n"
    )
    host.call(files.write_durably, deployment.config_file, text.encode(), 0o644)


def verify_fence(host: Connection, deployment: ProcessDeployment, etcd: Path, directories: Sequence[Path]) -> str:
    """Check that the fence prevents etcd from starting, and return etcd's error message.

    The fence is a deliberately invalid config file. Raises RequorumError if etcd does not reject that file, or if a
    process is using ``directories``.
    """
    try:
        host.call(commands.run, [etcd, "--config-file", deployment.config_file], seconds=FENCE_CHECK_SECONDS, cwd="/")
    except commands.ExitedNonZero as err:
        reason = commands.last_line(err.detail)
    except commands.ProgramError as err:
        raise RequorumError(f"cannot verify the fence in {deployment.config_file}: {err}") from err
    else:
        raise RequorumError(
            f"the fence in {deployment.config_file} is not effective: etcd should have rejected the file, but "
            "exited without an error"
        )
    running = host.call(processes.find_holders, list(directories))
    if running:
        raise RequorumError(
            f"the fence is not effective: {running[0].command!r} (pid {running[0].pid}) is using the member's files",
            hint="find and stop whatever is starting etcd in a way that bypasses the fenced config file",
        )
    return reason


def lift_fence(
    host: Connection, deployment: ProcessDeployment, run: str, changes: Mapping[str, str], _: Mapping[str, str]
) -> None:
    """Lift the fence by writing the original configuration back to the config file, with ``changes`` applied.

    Comments are preserved. The set-aside original is kept for a rollback.
    """
    aside = parked_file(deployment, run)
    raw = configfile.edit(hostfile.read(host, aside), changes, str(aside))
    _save_log_offset(host, deployment)
    host.call(files.write_with_metadata, deployment.config_file, raw, aside)


def change_settings(host: Connection, deployment: ProcessDeployment, run: str, changes: Mapping[str, str]) -> None:
    """Change settings for the next start, keeping the original config file for a rollback."""
    host.call(files.keep_original, deployment.config_file, run)
    lift_fence(host, deployment, run, changes, {})


def clear_temporary_settings(_: Connection, __: ProcessDeployment) -> None:
    """Do nothing, because a plain process has no temporary settings."""


def restore_config(host: Connection, deployment: ProcessDeployment, run: str, holder: str = "") -> None:
    """Restore the original config file. If ``holder`` names a run, fence the member again on behalf of that run."""
    host.call(files.remove_created, files.partial_path(deployment.config_file))
    host.call(files.restore_original, deployment.config_file, run)
    _remove_log_offset(host, deployment)
    if holder:
        fence(host, deployment, holder)


def stop(host: Connection, _: ProcessDeployment, directories: Sequence[Path]) -> tuple[int, ...]:
    """Stop every etcd process that uses ``directories``, wait for them to exit, and return their PIDs."""
    return host.call(processes.stop_holders, list(directories))


def start(host: Connection, deployment: ProcessDeployment, etcd: Path) -> None:
    """Start etcd as a detached process that appends its output to the log file."""
    argv = [str(etcd), "--config-file", deployment.config]
    _save_log_offset(host, deployment)
    host.call(processes.start_detached, argv, deployment.log_file)


def _log_offset_path(deployment: ProcessDeployment) -> Path:
    return deployment.config_file.with_name(f".{deployment.config_file.name}.requorum-log")


def _save_log_offset(host: Connection, deployment: ProcessDeployment) -> None:
    """Record the size of the server log before a start, so that output from earlier starts can be skipped."""
    size = host.call(files.read_size_or_zero, deployment.log_file)
    host.call(files.write_durably, _log_offset_path(deployment), f"{size}\n".encode(), 0o644)


def _remove_log_offset(host: Connection, deployment: ProcessDeployment) -> None:
    offset_file = _log_offset_path(deployment)
    for path in (offset_file, files.partial_path(offset_file)):
        host.call(files.remove_created, path)


def _log_bytes_since_start(host: Connection, deployment: ProcessDeployment) -> int:
    """Return the number of bytes written to the server log since the last start.

    Return the full size if no offset was recorded or the log has been truncated.
    """
    size = host.call(files.read_size_or_zero, deployment.log_file)
    try:
        offset = int(host.call(files.read_file, _log_offset_path(deployment)))
    except (OSError, ValueError):
        return size
    return size - offset if size >= offset else size


def _read_log_since_start(host: Connection, deployment: ProcessDeployment) -> str:
    """Return the end of what was written to the server log since the last start. Raises OSError."""
    tail = host.call(files.read_tail, deployment.log_file, SERVER_LOG_BYTES)
    new_bytes = _log_bytes_since_start(host, deployment)
    return tail[-new_bytes:].decode(errors="replace") if new_bytes else ""


def _ending_of(deployment: ProcessDeployment, log: str) -> Ending:
    return ending_logs.with_etcd_log(Ending(log_command=shellwords.join(["tail", deployment.log])), log)


def failure_reason(host: Connection, deployment: ProcessDeployment, directories: Sequence[Path]) -> str:
    """Return why the member stopped, based on its server log since the last start, or an empty string if it is running."""
    if host.call(processes.find_holders, list(directories)):
        return ""
    try:
        output = _read_log_since_start(host, deployment)
    except OSError as err:
        return f"cannot read the server log {deployment.log}: {err.strerror}"
    if not output.strip():
        return f"etcd has written nothing to {deployment.log} since it was started"
    line = server_messages.exit_error(output, failed=True)
    return f"{line} ({deployment.log})" if line else _ending_of(deployment, output).explain()


def remove_set_aside(host: Connection, deployment: ProcessDeployment, run: str) -> None:
    """Delete the config file that ``run`` set aside, and the recorded server log offset."""
    host.call(files.remove_created, parked_file(deployment, run))
    _remove_log_offset(host, deployment)


def read_ending(host: Connection, deployment: ProcessDeployment, running: bool) -> Ending:
    """Return what the server log shows of the last end. No known supervisor records a status or counts restarts."""
    try:
        return Ending() if running else _ending_of(deployment, _read_log_since_start(host, deployment))
    except OSError:
        return Ending()


def read_server_logs(host: Connection, deployment: ProcessDeployment, _: int) -> dict[str, str]:
    """Return the end of the server log, keyed by file name."""
    if not host.call(files.check_exists, deployment.log_file):
        return {}
    return {"etcd.log": host.call(files.read_tail, deployment.log_file, SERVER_LOG_BYTES).decode(errors="replace")}


def extract_binaries(_: Connection, __: ProcessDeployment, ___: Sequence[str], ____: Path) -> tuple[str, ...]:
    """Return no binaries, because a plain process has no container image."""
    return ()


def original_paths(host: Connection, deployment: ProcessDeployment, run: str) -> dict[Path, Path]:
    """Return where ``run`` keeps the original config file, unless a fence is in its place."""
    if fenced_by(host, deployment):
        return {}
    return {deployment.config_file: parked_file(deployment, run)}


def check_syntax(deployment: ProcessDeployment, path: Path, raw: bytes) -> None:
    """Raise RequorumError unless ``raw`` has the syntax of etcd's config file."""
    configfile.parse_entries(raw, str(path))
