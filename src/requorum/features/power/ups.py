"""Check that the UPS hook from contrib/ups could shut down the cluster, on every machine where it is configured."""

import re
from collections.abc import Collection, Iterator
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.deployments import envfile
from requorum.hosts import launchers
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.launchers import SEARCH_PATH
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files, systemd
from requorum.inventory.inventory import other_clusters
from requorum.operations.hosts import ClusterAccess
from requorum.reports.survey import SurveyAndVerdict
from requorum.verdict.model import Finding, Level

SETTINGS = Path("/etc/default/requorum")
_UNITS = ("requorum-ups.path", "requorum-ups.service")
_HOOK = Path("/usr/share/requorum/ups/requorum-ups")
_ENFORCE = Path("/sys/fs/selinux/enforce")


def findings(world: ClusterAccess, judged: SurveyAndVerdict) -> list[Finding]:
    """Return the problems with the UPS hook's setup on this machine and on every reachable host."""
    if not judged.verdict.cluster_id or any(host.etcd.in_helper for host in world.inventory.hosts):
        return []
    others = [inventory.cluster for inventory in other_clusters(world.inventory).values()]
    reachable = [world.connections[host.name] for host in judged.survey.hosts if not host.unreachable]
    hosts = [LocalConnection("this machine"), *(host for host in reachable if not host.local)]
    results = parallel_map(lambda host: list(_check(host, judged.verdict.cluster, others)), hosts)
    return [finding for result in results for finding in result]


def _check(host: Connection, cluster: str, others: Collection[str]) -> Iterator[Finding]:
    try:
        for fault in _find_problems(host, cluster, others):
            text = (
                f"in a power outage, the UPS hook would not shut down {'every' if others else 'the'} cluster: {fault}"
            )
            yield Finding(code="ups-misconfigured", level="warning", subject=host.name, text=text, name="ups")
    except (RequorumError, OSError) as err:
        level: Level = "info" if isinstance(err, PermissionError) else "warning"  # this check may run without root
        text = f"the UPS hook could not be checked: {err}"
        yield Finding(code="probe-failed", level=level, subject=host.name, text=text, name="ups")


def _find_problems(host: Connection, cluster: str, others: Collection[str]) -> Iterator[str]:
    if not (text := _read(host, SETTINGS)):
        return
    settings = envfile.parse(text)
    names = settings.get("CLUSTER", "").split(",")
    expected = {cluster.rpartition("-")[0], *others}
    configured = expected & {name.rpartition("-")[0] for name in names}
    if any(names) and not configured:
        return  # the hook is configured for another cluster
    if cluster not in names or configured != expected:  # a rebuild changes the name
        listed = "the comma-separated list of names printed by `requorum shutdown --cluster all --dry-run -o name`"
        yield f"CLUSTER in {SETTINGS} must be {listed}" if others else f"set CLUSTER={cluster} in {SETTINGS}"
    if not re.fullmatch("[1-9][0-9]*", settings.get("WITHIN", "").partition(" #")[0].strip() or "120"):
        yield f"WITHIN in {SETTINGS} must be a whole number of seconds"
    # systemd accepts this syntax, but the hook's shell does not.
    if re.search(r"(?m)^\w+(?:[ \t]+=|=[ \t]+[^\s#]|=.*\r$)", text):
        yield f"{SETTINGS} must have Unix line endings and no spaces around '='"
    yield from _selinux_problems(host)
    if fault := launchers.launch_error(host, settings.get("REQUORUM") or "requorum", SEARCH_PATH):
        yield f"{fault}; set REQUORUM in {SETTINGS} to the full path of a working installation"
    if not _exists(host, settings.get("INVENTORY", "")):
        yield f"the INVENTORY setting in {SETTINGS} must be the full path of an existing inventory"


def _selinux_problems(host: Connection) -> Iterator[str]:
    """If SELinux is enforcing, check that the UPS hook's systemd units are set up.

    The shutdown must run through these units, because SELinux prevents the UPS daemon from running ssh.
    """
    if _read(host, _ENFORCE).strip() != "1":
        return
    watcher, service = host.call(systemd.show_units, _UNITS)
    if not (
        watcher.active == "active" and watcher.enabled == "enabled" and service.installed and _exists(host, str(_HOOK))
    ):
        yield (
            f"SELinux prevents the UPS daemon from running ssh; install the hook's files in {_HOOK.parent}, "
            f"then run `systemctl link {_HOOK}.service` and `systemctl enable --now {_HOOK}.path`"
        )


def _read(host: Connection, path: Path) -> str:
    try:
        return host.call(files.read_file, path).decode(errors="replace")
    except FileNotFoundError:
        return ""


def _exists(host: Connection, path: str) -> bool:
    """Return whether ``path`` is absolute and exists. Raises PermissionError if the user is not allowed to check."""
    try:
        return path.startswith("/") and host.call(files.read_size, path) >= 0
    except (FileNotFoundError, NotADirectoryError):
        return False
