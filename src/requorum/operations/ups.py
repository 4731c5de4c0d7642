"""Check that the UPS hook in contrib/ups would shut the cluster down, on each machine that has its settings."""

import re
from collections.abc import Collection, Iterator
from pathlib import Path

from requorum.deployments import envfile
from requorum.errors import RequorumError
from requorum.hosts import launchers
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands, files, systemd
from requorum.inventory.inventory import neighbours
from requorum.operations.hosts import ClusterAccess
from requorum.reports.survey import SurveyAndVerdict
from requorum.verdict.model import Finding, Level

SETTINGS = Path("/etc/default/requorum")
SEARCH_PATH = f"{commands.PATH}:/opt/bin:/root/.local/bin:/root/bin"
"""The PATH of the hook and of the startup unit."""
_UNITS = ("requorum-ups.path", "requorum-ups.service")
_HOOK = Path("/usr/share/requorum/ups/requorum-ups")
_ENFORCE = Path("/sys/fs/selinux/enforce")


def findings(world: ClusterAccess, judged: SurveyAndVerdict) -> list[Finding]:
    """Check this machine and every reachable host."""
    if not judged.verdict.cluster_id:
        return []
    others = [inventory.cluster for inventory in neighbours(world.inventory).values()]
    reachable = [world.connections[host.name] for host in judged.survey.hosts if not host.unreachable]
    hosts = [LocalConnection("this machine"), *(host for host in reachable if not host.local)]
    results = parallel_map(lambda host: list(_check(host, judged.verdict.cluster, others)), hosts)
    return [finding for result in results for finding in result]


def _check(host: Connection, cluster: str, others: Collection[str]) -> Iterator[Finding]:
    try:
        for fault in _faults(host, cluster, others):
            text = f"its UPS would not shut {'every' if others else 'the'} cluster down: {fault}"
            yield Finding(code="ups-misconfigured", level="warning", subject=host.name, text=text, name="ups")
    except (RequorumError, OSError) as err:
        level: Level = "info" if isinstance(err, PermissionError) else "warning"  # only the hook must run as root
        text = f"the UPS hook could not be checked: {err}"
        yield Finding(code="probe-failed", level=level, subject=host.name, text=text, name="ups")


def _faults(host: Connection, cluster: str, others: Collection[str]) -> Iterator[str]:
    if not (text := _read(host, SETTINGS)):
        return
    settings = envfile.parse(text)
    names = settings.get("CLUSTER", "").split(",")
    wanted = {cluster.rpartition("-")[0], *others}
    named = wanted & {name.rpartition("-")[0] for name in names}
    if any(names) and not named:
        return  # the hook serves another cluster
    if cluster not in names or named != wanted:  # a rebuild changes the name
        listed = "what `requorum shutdown --cluster all --dry-run -o name` prints, joined by commas"
        yield f"CLUSTER in {SETTINGS} must be {listed}" if others else f"set CLUSTER={cluster} in {SETTINGS}"
    if not re.fullmatch("[1-9][0-9]*", settings.get("WITHIN", "").partition(" #")[0].strip() or "120"):
        yield f"WITHIN in {SETTINGS} must be a whole number of seconds"
    if re.search(
        r"(?m)^\w+(?:[ \t]+=|=[ \t]+[^\s#]|=.*\r$)", text
    ):  # systemd accepts these, and the hook's shell does not
        yield f"{SETTINGS} must have Unix line ends and no spaces around ="
    yield from _handover_faults(host)
    if fault := launchers.fault(host, settings.get("REQUORUM") or "requorum", SEARCH_PATH):
        yield f"{fault}; set REQUORUM in {SETTINGS} to the full path of a working installation"
    if not _exists(host, settings.get("INVENTORY", "")):
        yield f"INVENTORY in {SETTINGS} must be the full path of an existing inventory"


def _handover_faults(host: Connection) -> Iterator[str]:
    """Under SELinux the daemon may not run ssh, so the hook depends on the units that run the shutdown for it."""
    if _read(host, _ENFORCE).strip() != "1":
        return
    watcher, service = host.call(systemd.show, _UNITS)
    if not (
        watcher.active == "active" and watcher.enabled == "enabled" and service.there and _exists(host, str(_HOOK))
    ):
        yield (
            f"SELinux keeps the UPS daemon from running ssh; with the hook's files in {_HOOK.parent}, run "
            f"`systemctl link {_HOOK}.service` and `systemctl enable --now {_HOOK}.path`"
        )


def _read(host: Connection, path: Path) -> str:
    try:
        return host.call(files.read_file, path).decode(errors="replace")
    except FileNotFoundError:
        return ""


def _exists(host: Connection, path: str) -> bool:
    """Return whether an absolute path exists. Raises PermissionError if this user cannot tell."""
    try:
        return path.startswith("/") and host.call(files.size_of, path) >= 0
    except (FileNotFoundError, NotADirectoryError):
        return False
