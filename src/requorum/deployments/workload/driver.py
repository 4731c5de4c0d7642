"""The driver for a member in a StatefulSet or a container.

The fence has two parts. The takeover stops the member's own pod or container. A file in the data dir makes any etcd
exit that is started there regardless, as by ``docker compose up``. That file also records the fence.

Invariants:

1. The file is written before the takeover, and removed only after the helper's etcd has stopped.
2. Lifting the fence leaves the file in place. It only lets the helper start etcd, through a directory without the file.
3. The member's own pod or container, with any start script, runs again only after :func:`hand_back` or
   :func:`restore_config`.
4. While the takeover is being undone, the file has another name. It no longer stops etcd, but it still records the
   fence, so that an interrupted release is found and repeated.
"""

import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import msgspec

from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.hint import join_hints
from requorum.base.runtime import barrier
from requorum.base.runtime.polling import wait_until
from requorum.base.serialization import decoding
from requorum.deployments.config import MemberConfig
from requorum.deployments.errors import DataOutOfReach, NotPaused
from requorum.deployments.run_names import MANUAL_FENCE_PREFIX
from requorum.deployments.storage import Storage
from requorum.deployments.workload import advice, bitnami, configuration, helper_etcd, launch, stop_hooks
from requorum.deployments.workload.values import FENCE_NOTE, WorkloadDeployment, WorkloadSpec
from requorum.etcd import server_messages
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, ending_logs, files, helper, net, ownership, processes
from requorum.hosts.system.ending import Ending
from requorum.hosts.workloads.base import Obstacle
from requorum.hosts.workloads.connection import HelperConnection

STARTS_WHEN_UNFENCED = False
_LOG_BYTES = 1 << 20
_CHECK_SECONDS = 10.0
_RELEASE_SECONDS = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class _Fence:
    """The file's content. ``settings`` are those for the helper's etcd, or None while it may not start."""

    note: str = "requorum has fenced this member, so etcd refuses to start. Run `requorum status`."
    run: str
    wanted: bool
    replicas: int
    settings: dict[str, str] | None = None
    temporary: dict[str, str] = field(default_factory=dict)


def _helper(host: Connection) -> HelperConnection:
    assert isinstance(host, HelperConnection)
    barrier.settle()  # the caller may act on the pod or container itself
    return host


def _released_file(deployment: WorkloadDeployment) -> Path:
    return Path(deployment.data_dir, ".requorum-released")


def _read_fence(host: Connection, deployment: WorkloadDeployment) -> _Fence | None:
    for path in (Path(deployment.fence_file), _released_file(deployment)):
        try:
            raw = host.call(files.read_head, path, 1 << 16)
            if raw.startswith(FENCE_NOTE.encode()):
                hint = "rerun the command with `--hosts` alone, without `--container` or `--compose`"
                raise RequorumError(f"the {deployment.label} was fenced from its host", hint=hint)
            return decoding.from_json(raw, _Fence)
        except (FileNotFoundError, IsADirectoryError):
            continue
        except decoding.ERRORS as err:
            raise RequorumError(f"{path} is not a fence of requorum: {err}", hint="move the file away") from err
    return None


def _write_fence(host: Connection, deployment: WorkloadDeployment, content: _Fence) -> None:
    host.call(files.make_dir, Path(deployment.data_dir))
    host.call(files.write_durably, Path(deployment.fence_file), msgspec.json.encode(content) + b"\n", 0o644)


def _is_handed_back(host: Connection, deployment: WorkloadDeployment) -> bool:
    """Return whether the member's own pod or container may run, even if the record of its fence is left."""
    if host.call(files.check_exists, Path(deployment.fence_file)):
        return False
    return _read_fence(host, deployment) is None or _helper(host).describe().exists


def find(host: Connection, _: WorkloadSpec) -> WorkloadDeployment:
    """Return the member's deployment. It counts as fenced until it is handed back. Raises RequorumError."""
    connection = _helper(host)
    found, target = launch.read(connection), connection.address.workload
    assert target
    if directory := found.out_of_reach:
        text = f"{found.description.label}: {directory} is not on a lasting volume, so no helper can read it"
        err = DataOutOfReach(text, hint=launch.COPY_HINT)
        err.config = configuration.read(connection, found)
        raise err
    deployment = WorkloadDeployment(
        target=replace(target, context="", kubeconfig=""),
        storage=found.storage,
        missing_claim=found.description.missing_claims.get(found.description.mount_of(found.data_dir) or "", ""),
        other_data_dirs=tuple(found.description.found.items()),
        unsearched=tuple(found.description.unsearched.items()),
        label=found.description.label,
        data_dir=found.values["data-dir"],
        wanted=found.description.wanted,
        replicas=found.description.replicas,
        scripted=found.scripted,
        needs_peers=found.scripted and bitnami.restores_automatically(found.variables),
    )
    if content := _read_fence(host, deployment):
        return replace(deployment, wanted=content.wanted, replicas=content.replicas, fenced_by=content.run)
    return deployment


def start_hazard(host: Connection, deployment: WorkloadDeployment) -> str:
    """Return how the start script could erase data if a fenced member were released now, or an empty string."""
    if not deployment.scripted or _read_fence(host, deployment) is None:
        return ""
    found = launch.read(_helper(host))
    # If the StatefulSet was scaled up meanwhile, and scaling down deletes claims, the member starts regardless.
    would_start = deployment.wanted or (found.description.wanted and found.description.deletes_claims)
    return bitnami.start_hazard(host, found.variables, deployment.data_dir) if would_start else ""


def read_config(host: Connection, _: WorkloadDeployment) -> MemberConfig:
    """Read the configuration from the pod or the container."""
    return configuration.read(_helper(host), launch.read(_helper(host)))


def fenced_by(host: Connection, deployment: WorkloadDeployment) -> str:
    """Return the ID of the run that fenced the member, or an empty string."""
    content = _read_fence(host, deployment)
    return content.run if content and content.settings is None else ""


def takeover_refusal(host: Connection, deployment: WorkloadDeployment) -> Refused | None:
    """Return the refusal for a member that a run could not take over and start, or None."""
    connection = _helper(host)
    found = launch.read(connection)
    config = configuration.read(connection, found)
    obstacles = [
        *connection.workload.obstacles(),
        *configuration.obstacles(connection, found, config),
        *stop_hooks.obstacles(connection, found, config),
    ]
    if error := helper_etcd.find_error(connection, found):
        assert connection.address.workload
        remedy = advice.for_target(connection.address.workload).correct_settings
        obstacles.append(Obstacle(f"etcd rejects the settings of {host.name}: {error}", remedy))
    return _refusal(obstacles)


def stop_refusal(host: Connection, deployment: WorkloadDeployment) -> Refused | None:
    """Return the refusal for a pod whose stop hook could delete data if it were stopped now, or None."""
    connection = _helper(host)
    if not connection.describe().stop_hook:
        return None
    connection.describe(fresh=True)
    found = launch.read(connection)
    return _refusal([*stop_hooks.obstacles(connection, found, configuration.read(connection, found))])


def _refusal(found: Sequence[Obstacle]) -> Refused | None:
    if not found:
        return None
    text, hint = "; ".join(item.text for item in found), join_hints(item.remedy for item in found)
    kind = NotPaused if all(item.is_controller for item in found) else Refused
    return kind(text, code="takeover-blocked", hint=hint + "; then rerun the command")


def storage_of(deployment: WorkloadDeployment) -> Storage:
    """Return the member's volume, the other data that was found, and the files of its start script."""
    return Storage(
        label=deployment.storage,
        found=deployment.other_data_dirs,
        unsearched=deployment.unsearched,
        own_files=bitnami.state_files(deployment.data_dir) if deployment.scripted else (),
    )


def provide_storage(host: Connection, deployment: WorkloadDeployment) -> None:
    """Create the claims that a pod lacks. Until then, its helper has empty directories in their place."""
    _helper(host).provide_storage()


def prepare_fence(_: Connection, __: WorkloadDeployment) -> None:
    """Do nothing, because the helper is already running."""


def fence(host: Connection, deployment: WorkloadDeployment, run: str) -> None:
    """Write the fence, and take the pod or container over. A stop hook may change the cluster's membership."""
    # The pod may have started, or found a leader, since the run's first checks.
    if refusal := _refusal([it for it in _helper(host).workload.obstacles() if it.blocks_fence]) or stop_refusal(
        host, deployment
    ):
        raise refusal
    _helper(host).provide_storage()
    content = _Fence(run=run, wanted=deployment.wanted, replicas=deployment.replicas)
    _write_fence(host, deployment, content)
    if deployment.scripted and _helper(host).describe().stop_hook:
        bitnami.disarm_stop_hook(host, deployment.data_dir)
    _helper(host).take_over()
    if _read_fence(host, deployment) != content:  # a start script may have emptied the data dir meanwhile
        _write_fence(host, deployment, content)


def verify_fence(host: Connection, deployment: WorkloadDeployment, etcd: Path, directories: Sequence[Path]) -> str:
    """Check that this etcd refuses a data dir with the fence, and that nothing uses the member's files.

    The attempt uses an empty directory, so that an etcd that ignores the fence cannot change the member's data.
    """
    trial = Path(helper.STATE, "fence-test")
    host.call(files.remove_created, trial)  # the helper outlives a command that is killed during this check
    host.call(files.make_dir, trial / "member")
    host.call(files.copy_durably, Path(deployment.fence_file), trial / Path(deployment.fence_file).name)
    program = etcd if host.call(files.check_exists, etcd) else Path(helper.BINARIES, "etcd")
    try:
        host.call(commands.run, [program, "--data-dir", trial], seconds=_CHECK_SECONDS)
    except commands.ExitedNonZero as err:
        reason = server_messages.cause_of_exit(err.detail)
    except commands.ProgramError as err:
        raise RequorumError(f"the fence {deployment.fence_file} does not stop this etcd: {err}") from err
    else:
        raise RequorumError(f"the fence {deployment.fence_file} does not stop this etcd")
    finally:
        host.call(files.remove_created, trial)
    if host.call(processes.find_holders, list(directories)):
        hint = "find and stop the other pod or container that mounts the volume"
        raise RequorumError("the fence is not effective: another container is using the member's files", hint=hint)
    return reason


def lift_fence(
    host: Connection, deployment: WorkloadDeployment, run: str, changes: Mapping[str, str], temporary: Mapping[str, str]
) -> None:
    """Let the helper start etcd, with these settings. The pod's template or the container keeps its own."""
    if content := _read_fence(host, deployment):
        _write_fence(host, deployment, replace(content, run=run, settings={**changes}, temporary={**temporary}))


def change_settings(_: Connection, deployment: WorkloadDeployment, __: str, changes: Mapping[str, str]) -> None:
    """Raise Refused, because a chart or Compose file would undo the change."""
    hint = f"set {', '.join(changes)} in its chart or Compose file"
    raise Refused(f"requorum does not edit the settings of the {deployment.label}", code="not-applicable", hint=hint)


def clear_temporary_settings(_: Connection, __: WorkloadDeployment) -> None:
    """Do nothing, because all of a run's settings end with the helper's etcd."""


def hand_back(host: Connection, deployment: WorkloadDeployment, run: str, member_id: int) -> dict[str, str]:
    """Stop the helper's etcd, and start the member's own pod or container. Return the settings that it loses."""
    content = _read_fence(host, deployment)
    if not _is_handed_back(host, deployment):
        if deployment.scripted:
            marker = "/snapshots" in _helper(host).describe().volumes
            bitnami.prepare_start(host, deployment.data_dir, run, member_id, marker=marker)
        _helper(host).take_over()  # a container that was started meanwhile is failing on the fence
        _admit_member(_helper(host), launch.read(_helper(host)))
    _release(host, deployment, start=True)
    return content.settings or {} if content else {}


def _admit_member(host: HelperConnection, found: launch.Launch) -> None:
    """Give the member the files that it cannot use: those that the helper wrote as root, and any with a wrong owner."""
    if user := found.description.user:
        data_dir = Path(found.values["data-dir"])
        wal_dir = Path(found.values.get("wal-dir") or data_dir / "member/wal")
        host.call(files.make_dir, data_dir / "member")
        host.call(ownership.admit_user, data_dir, wal_dir, user, bitnami.state_files(str(data_dir))[:1])


def _release(host: Connection, deployment: WorkloadDeployment, *, start: bool) -> None:
    _stop_own_etcd(host, [Path(deployment.data_dir)])
    if host.call(files.check_exists, Path(deployment.fence_file)):
        if deployment.scripted:
            bitnami.rearm_stop_hook(host, deployment.data_dir)
        host.call(files.replace_durably, Path(deployment.fence_file), _released_file(deployment))
    _helper(host).hand_back(start=start, replicas=deployment.replicas)
    host.call(files.remove_created, _released_file(deployment))


def restore_config(host: Connection, deployment: WorkloadDeployment, run: str, holder: str = "") -> None:
    """Put the member back as it was before ``run``, or leave it fenced on behalf of ``holder``.

    A member whose start script could then erase data gets a manual fence. One that was never fenced is not stopped.
    """
    if deployment.scripted:
        bitnami.restore(host, deployment.data_dir, run)
    if not holder and start_hazard(host, deployment):
        holder = MANUAL_FENCE_PREFIX + run.removeprefix(MANUAL_FENCE_PREFIX)
    if holder:
        fence(host, deployment, holder)
    elif _read_fence(host, deployment):
        _release(host, deployment, start=deployment.wanted)


def _stop_own_etcd(host: Connection, directories: Sequence[Path]) -> tuple[int, ...]:
    is_here = any(holder.pid for holder in host.call(processes.find_holders, list(directories)))
    return host.call(processes.stop_holders, list(directories)) if is_here else ()


def stop(host: Connection, _: WorkloadDeployment, directories: Sequence[Path]) -> tuple[int, ...]:
    """Stop the helper's etcd, and give the member's own, which the takeover has stopped, time to exit."""
    stopped = _stop_own_etcd(host, directories)
    wait_until(lambda: not host.call(processes.find_holders, list(directories)), _RELEASE_SECONDS)
    return stopped


def start(host: Connection, deployment: WorkloadDeployment, etcd: Path) -> None:
    """Start etcd in the helper. If the member has been handed back, start its own pod or container instead."""
    connection, content = _helper(host), _read_fence(host, deployment)
    if content is None or _is_handed_back(host, deployment):
        _release(host, deployment, start=True)
        return
    if content.settings is None:
        raise RequorumError(f"{host.name} is fenced by {content.run}", hint="run `requorum status`")
    _write_fence(host, deployment, content)
    connection.take_over()  # this helper may be new, after an eviction
    found = launch.read(connection)
    _admit_member(connection, found)
    helper_etcd.start(connection, found, etcd, content.settings | content.temporary)


def start_blocker(host: Connection, deployment: WorkloadDeployment) -> str:
    """Return an empty string. The helper has already started from the member's image, with its mounts."""
    return ""


def read_ending(host: Connection, _: WorkloadDeployment, running: bool) -> Ending:
    """Return how etcd last ended in the member's own pod or container."""
    connection = _helper(host)
    problem = "" if running else connection.describe().problem
    return replace(connection.workload.read_ending(host.call(net.read_clock)), hindrance=problem)


def failure_reason(host: Connection, deployment: WorkloadDeployment, directories: Sequence[Path]) -> str:
    """Return why a started member is not running, or an empty string if it is running or still starting."""
    if _is_handed_back(host, deployment):
        description = _helper(host).describe()
        if not description.problem:
            return ""
        ending = read_ending(host, deployment, False)
        return f"{description.problem} ({description.label})" + (f"; {ending.explain()}" if ending.describe() else "")
    if host.call(processes.find_holders, list(directories)):
        return ""
    if not (output := _helper_log(host)):
        return "its recovery pod or container was replaced"
    return ending_logs.with_etcd_log(Ending(result="failed"), output).explain()


def _helper_log(host: Connection) -> str:
    with contextlib.suppress(FileNotFoundError):
        return host.call(files.read_tail, helper_etcd.LOG, _LOG_BYTES).decode(errors="replace")
    return ""


def read_server_logs(host: Connection, _: WorkloadDeployment, lines: int) -> dict[str, str]:
    """Return the end of the member's own output, and of the helper's etcd."""
    logs = {"recovery.log": _helper_log(host)}
    with contextlib.suppress(RequorumError):  # the permission is optional
        logs["etcd.log"] = _helper(host).workload.logs(lines)
    return {name: text for name, text in logs.items() if text}


def extract_binaries(_: Connection, __: WorkloadDeployment, ___: Sequence[str], ____: Path) -> tuple[str, ...]:
    """Return no binaries, because the helper already has those of the image."""
    return ()


def remove_set_aside(host: Connection, deployment: WorkloadDeployment, run: str) -> None:
    """Delete the start script's files that ``run`` kept."""
    if deployment.scripted:
        bitnami.remove_originals(host, deployment.data_dir, run)
