"""What the start script and stop hook of Bitnami's images do, and the files that make them erase a data dir.

Many other charts have copied these scripts, and keep the same files.

A run rewrites ``member_id``, which must be current. It reads ``new_member_envs``, which overrides the variables, and
sets it aside. An empty member would start a new cluster, so a member is handed back only once it has data. With
automatic disaster recovery, that also waits 32 s for DNS caches.
"""

import contextlib
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from requorum.deployments import envfile, hostfile
from requorum.deployments.config import Hazard
from requorum.hosts.connection import Connection
from requorum.hosts.system import files
from requorum.hosts.workloads.base import BITNAMI_SETTINGS
from requorum.hosts.workloads.connection import HelperConnection

VOLUME = "/bitnami/etcd"
CONFIG_FILE = "/opt/bitnami/etcd/conf/etcd.yaml"
SCRIPTS = tuple(f"/opt/bitnami/scripts/etcd/{name}.sh" for name in ("entrypoint", "setup", "run"))
ENTRY_POINT = SCRIPTS[0]
DEFAULTS = {
    "ETCD_DATA_DIR": f"{VOLUME}/data",
    "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
    "ETCD_ADVERTISE_CLIENT_URLS": "http://127.0.0.1:2379",
}
DISASTER_RECOVERY = "ETCD_DISASTER_RECOVERY"
_RESTORES = (
    f"with {DISASTER_RECOVERY}, a member that starts while a peer is down deletes its data and restores a snapshot"
)
_REMOVED = "a stop hook has removed the member, so its start script would erase its data"
_BOOTSTRAPS = "its volume is empty, so it would start a new cluster, whose members make the script erase the others"
_FIXED_DATA_DIR = re.compile(r"^export ETCD_DATA_DIR=(?!.*ETCD_DATA_DIR)", re.MULTILINE)
"""Older images overwrite the variable, so a volume that is mounted at its value stays empty."""
_INVALID_ID = b"fenced-by-requorum:"
_DISASTER_MARKER = Path("/snapshots/.disaster_recovery")


def is_started_by_script(command: Sequence[str], variables: Mapping[str, str], mounts: Sequence[str]) -> bool:
    """Return whether a container runs Bitnami's script. Its charts may replace the entry point with their own."""
    if command:
        return command[0].startswith(("/opt/bitnami/scripts/", "/scripts/setup.sh"))
    return "BITNAMI_APP_NAME" in variables or any(f"{mount}/".startswith(f"{VOLUME}/") for mount in mounts)


def restores_automatically(variables: Mapping[str, str]) -> bool:
    """Return whether automatic disaster recovery is on, in a cluster of several members."""
    is_on = variables.get(DISASTER_RECOVERY, "").lower() in ("yes", "true", "1")
    return is_on and "," in variables.get("ETCD_INITIAL_CLUSTER", "")


def with_script_variables(host: HelperConnection, variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables as the script passes them to etcd."""
    result = DEFAULTS | {name: value for name, value in variables.items() if value}
    if result["ETCD_DATA_DIR"] != DEFAULTS["ETCD_DATA_DIR"] and _FIXED_DATA_DIR.search(
        host.workload.read_file(BITNAMI_SETTINGS)
    ):
        result["ETCD_DATA_DIR"] = DEFAULTS["ETCD_DATA_DIR"]
    data_dir = host.describe().in_helper(result["ETCD_DATA_DIR"])
    with contextlib.suppress(FileNotFoundError):
        text = hostfile.decode(hostfile.read(host, Path(data_dir, "new_member_envs")))
        result |= envfile.parse(re.sub(r"(?m)^export ", "", text))
    if host.call(files.check_exists, Path(CONFIG_FILE)):
        result["ETCD_CONFIG_FILE"] = CONFIG_FILE
    return result


def _removal_log(data_dir: str) -> Path:
    return Path(os.path.dirname(data_dir), "member_removal.log")


def hazards(host: Connection, variables: Mapping[str, str], data_dir: str, label: str) -> Iterator[Hazard]:
    """Yield the settings and files that can cost data at the next stop or start."""

    def hazard(kind: str, setting: str, effect: str, remedy: str) -> Hazard:
        return Hazard(kind=kind, setting=setting, where=label, effect=effect, remedy=remedy, level="warning")

    if "," not in variables.get("ETCD_INITIAL_CLUSTER", ""):
        return
    if restores_automatically(variables):
        effect = (
            "after a power cut, the start script deletes intact data and restores the last snapshot; with etcd 3.6 and "
            "later, that restore can fail"
        )
        yield hazard(
            "disaster-recovery", DISASTER_RECOVERY, effect, "set the chart's disasterRecovery.enabled to false"
        )
    if _was_removed(host, data_dir):
        effect = "it records a removal, so the start script erases this member's data as soon as its peers are healthy"
        yield hazard("removal-log", str(_removal_log(data_dir)), effect, "a recovery sets it aside")


def start_hazard(host: Connection, variables: Mapping[str, str], data_dir: str) -> str:
    """Return how the script could erase data if it started the member as it is, or an empty string."""
    if "," not in variables.get("ETCD_INITIAL_CLUSTER", ""):
        return ""
    if restores_automatically(variables):
        return _RESTORES
    if not host.call(files.list_dir, Path(data_dir, "member/wal")):
        return _BOOTSTRAPS
    return _REMOVED if _was_removed(host, data_dir) else ""


def _read(host: Connection, path: Path) -> bytes:
    try:
        return host.call(files.read_head, path, 4096)
    except FileNotFoundError:
        return b""


def _was_removed(host: Connection, data_dir: str) -> bool:
    return b"removed from cluster" in b" ".join(_read(host, _removal_log(data_dir)).split())


def disarm_stop_hook(host: Connection, data_dir: str) -> None:
    """Make the hook fail to remove the member, by giving it an invalid ID. A hook that asks etcd for the ID still can."""
    path = Path(data_dir, "member_id")
    if not (content := _read(host, path)).startswith(_INVALID_ID):
        host.call(files.write_durably, path, _INVALID_ID + content, 0o644)


def rearm_stop_hook(host: Connection, data_dir: str) -> None:
    """Undo :func:`disarm_stop_hook`."""
    path = Path(data_dir, "member_id")
    if (content := _read(host, path)) == _INVALID_ID:
        host.call(files.remove_created, path)
    elif content.startswith(_INVALID_ID):
        host.call(files.write_durably, path, content.removeprefix(_INVALID_ID), 0o644)


def state_files(data_dir: str) -> tuple[Path, ...]:
    """Return the files that the scripts keep beside etcd's own."""
    return Path(data_dir, "member_id"), Path(data_dir, "new_member_envs"), _removal_log(data_dir)


def _outer_id_file(data_dir: str) -> Path:
    """Return where the former incubator chart and its copies keep the member's ID."""
    return Path(os.path.dirname(data_dir), "member_id")


def prepare_start(host: Connection, data_dir: str, run: str, member_id: int, *, marker: bool) -> None:
    """Make the script start the member on its data. ``marker`` means that this helper mounts the snapshots' volume.

    The originals are kept for :func:`restore`. An empty one stands for a file that did not exist, because a later stop
    hook may create it.
    """
    for path in state_files(data_dir):
        if host.call(files.check_exists, path):
            host.call(files.keep_original, path, run)
            host.call(files.remove_created, path)
        elif not host.call(files.check_exists, aside := files.aside_path(path, run)):
            with contextlib.suppress(OSError):  # the data dir's parent may be outside the volume
                host.call(files.write_durably, aside, b"")
    host.call(files.write_durably, Path(data_dir, "member_id"), f"{member_id:x}\n".encode(), 0o644)
    if host.call(files.check_exists, outer := _outer_id_file(data_dir)):
        host.call(files.keep_original, outer, run)
        host.call(files.write_durably, outer, f"{member_id:x}\n".encode(), 0o644)
    if marker and host.call(files.check_exists, _DISASTER_MARKER):
        host.call(files.replace_durably, _DISASTER_MARKER, files.aside_path(_DISASTER_MARKER, run))


def restore(host: Connection, data_dir: str, run: str) -> None:
    """Undo :func:`prepare_start`. The disaster marker stays aside, because it makes every member erase its data."""
    for path in (*state_files(data_dir), _outer_id_file(data_dir)):
        aside = files.aside_path(path, run)
        if host.call(files.read_size_or_zero, aside):
            host.call(files.restore_original, path, run)
        elif host.call(files.check_exists, aside):
            host.call(files.remove_created, path)
            host.call(files.remove_created, aside)


def remove_originals(host: Connection, data_dir: str, run: str) -> None:
    """Delete what :func:`prepare_start` kept."""
    for path in (*state_files(data_dir), _outer_id_file(data_dir), _DISASTER_MARKER):
        if host.call(files.check_exists, aside := files.aside_path(path, run)):
            host.call(files.remove_created, aside)
