"""Judge the state of a lab from its hosts, without asking requorum."""

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from lab import kubeadm, load
from tests.lab.world import World

SECONDS = 45.0
POD_SECONDS = 150.0
"""How long hosts get to come up by themselves."""


@dataclass(frozen=True, slots=True)
class Fault:
    """Something that is wrong on a host; ``may_pass``: the host is still starting."""

    text: str
    may_pass: bool = False


def faults(world: World, hosts: Sequence[str]) -> list[Fault]:
    """Whatever keeps these hosts from being fully in service."""
    if left := world.left_over(*hosts):
        return [Fault(f"a fence or lock remains: {path.removeprefix(f'{world.lab.directory}/')}") for path in left]
    with ThreadPoolExecutor(len(hosts)) as pool:
        found = [fault for some in pool.map(partial(_host_faults, world), hosts) for fault in some]
    if found:
        return found
    healthy = world.lab.etcdctl("endpoint", "health", check=False, hosts=hosts) or []
    serving = {status["endpoint"] for status in healthy if status["health"]}
    return [
        Fault(f"{host}: etcd does not serve", may_pass=True)
        for host in hosts
        if world.lab.endpoints[host] not in serving
    ]


def lasting_faults(world: World, hosts: Sequence[str], *, patient: bool = False) -> list[str]:
    """The faults that remain after hosts that are starting have had their time; ``patient``: after all hosts have had it."""
    deadline = time.monotonic() + (POD_SECONDS if world.in_pods else SECONDS)
    while (found := faults(world, hosts)) and time.monotonic() < deadline:
        if world.left_over(*hosts) or not (patient or all(fault.may_pass for fault in found)):
            break
        time.sleep(1)
    return [fault.text for fault in found]


def write_faults(world: World) -> tuple[int, list[str]]:
    """How many acknowledged revisions some member lacks, and whatever else is wrong with the data."""
    report = load.run_audit(world.lab, *world.operations)
    return len({operation["revision"] for operation in report["lost"]}), report["wrong"]


def _host_faults(world: World, host: str) -> list[Fault]:
    show = f"systemctl show --property=Id,ActiveState,Job,DropInPaths {' '.join(world.units)}"
    rules, *blocks = world.lab.ssh(host, f"ip rule; echo; {show}").strip().split("\n\n")
    found = [Fault(f"{host}: a routing rule still blocks etcd's clients")] if "prohibit" in rules else []
    for block in blocks:
        unit = dict(line.split("=", 1) for line in block.splitlines())
        if "requorum-fence" in unit.get("DropInPaths", ""):
            found.append(Fault(f"{host}: systemd still has a fence loaded for {unit['Id']}"))
        if unit["ActiveState"] != "active":
            found.append(Fault(f"{host}: {unit['Id']} is {unit['ActiveState']}", may_pass=bool(unit.get("Job"))))
    if world.in_pods and not found:
        missing = {"etcd", *kubeadm.PODS} - world.programs(host)
        found += [Fault(f"{host}: {program} does not run", may_pass=True) for program in sorted(missing)]
    return found
