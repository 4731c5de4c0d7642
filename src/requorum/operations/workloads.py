"""Find the members of a StatefulSet, of a Compose file or in named containers, and keep other commands from them."""

import contextlib
import os
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from requorum.base.errors import RequorumError, UsageError
from requorum.base.shell import shellwords
from requorum.deployments.workload.values import WorkloadSpec
from requorum.hosts.connection import Connections, SshConnection
from requorum.hosts.ssh.address import Address
from requorum.hosts.workload_target import Target
from requorum.hosts.workloads import engine, pod_specs, statefulset
from requorum.hosts.workloads.kubectl import Kubectl, KubectlFailed
from requorum.inventory import find
from requorum.inventory.inventory import Host, Inventory
from requorum.inventory.workloads import WorkloadSelection


def discover(
    selection: WorkloadSelection, hosts: str, *, user: str, key: str, password: Callable[[], str]
) -> Inventory:
    """Return the inventory of a selection. ``hosts`` are those of a container engine; empty for this machine."""
    if selection.statefulset:
        if hosts:
            raise UsageError("--hosts does not apply to a StatefulSet", hint="omit it; requorum reads every member")
        return _of_statefulset(selection)
    machines = find.open_inventory(None, hosts or "localhost", user=user, key=key).hosts
    return _of_containers(selection, {host.name: host.address for host in machines}, password)


def _inventory(cluster: str, addresses: Mapping[str, Address], notes: Sequence[str] = ()) -> Inventory:
    return Inventory(
        path=Path.cwd() / "--workload",
        cluster=re.sub(r"[^\w.-]", "-", cluster, flags=re.ASCII),
        hosts=tuple(
            Host(name=name, roles=("etcd",), etcd=WorkloadSpec(), address=it) for name, it in addresses.items()
        ),
        tools=None,
        snapshots=(),
        notes=tuple(notes),
    )


def _kubectl(selection: WorkloadSelection) -> Kubectl:
    """Name the current context and file, so that a run cannot continue in another cluster after a switch."""
    path = selection.kubeconfig or os.environ.get("KUBECONFIG", "")
    is_one_file = bool(selection.kubeconfig) or os.path.isfile(path)
    kubectl = Kubectl("", selection.context, os.path.abspath(path) if is_one_file else "")
    with contextlib.suppress(KubectlFailed):  # a pod has no context
        return replace(kubectl, context=kubectl.context or kubectl.run("config", "current-context").strip())
    return kubectl


def _of_statefulset(selection: WorkloadSelection) -> Inventory:
    kubectl, (namespace, _, name) = _kubectl(selection), selection.statefulset.rpartition("/")
    namespace = namespace or kubectl.run("config", "view", "--minify", "-o=jsonpath={..namespace}") or "default"
    target = Target(
        name="",
        statefulset=f"{namespace}/{name}",
        context=kubectl.context,
        kubeconfig=kubectl.kubeconfig,
        image=selection.helper_image,
    )
    target = replace(target, overlay=selection.override(target).overlay)
    members, others = statefulset.of(target).members()
    notes = [f"the claims of {', '.join(others)} are not read, because those pods are not members"] if others else []
    pods = [replace(target, name=pod) for pod in members]
    addresses = {pod.name: Address(host=pod.location, workload=pod) for pod in pods}
    return _inventory(name if name.startswith(namespace) else f"{namespace}-{name}", addresses, notes)


def find_statefulsets(selection: WorkloadSelection) -> list[str]:
    """Return ``NAMESPACE/NAME`` for each StatefulSet that runs etcd. Raises RequorumError."""
    kubectl = _kubectl(selection)
    try:
        found = kubectl.get("statefulsets", "--all-namespaces")
    except KubectlFailed:  # a Role covers only the context's namespace
        found = kubectl.get("statefulsets")
    return [f"{it['metadata']['namespace']}/{it['metadata']['name']}" for it in found if pod_specs.etcd_container(it)]


def _of_containers(
    selection: WorkloadSelection, machines: Mapping[str, Address], password: Callable[[], str]
) -> Inventory:
    remote = {name: address for name, address in machines.items() if not address.local}
    names, path = [*filter(None, selection.containers.split(","))], selection.compose
    if path and remote and not os.path.isabs(path):
        raise UsageError(f"--compose {path}: a path on a remote host must be absolute")
    found: list[tuple[str, Target]] = []
    seen: list[engine.Inspected] = []
    with Connections(remote, password() if remote else "") as connections:
        for machine in machines:
            host = connections[machine] if machine in remote else None
            assert host is None or isinstance(host, SshConnection)
            listed = engine.list_all(host)
            seen += [item for _, item in listed]
            paths = {os.path.normpath(path)} if host else {os.path.abspath(path), os.path.realpath(path)}
            chosen = _choose(listed, host, names, paths if path else set())
            if not chosen:
                raise _nothing_found(selection, machine if host else "this machine", seen)
            if path:
                _require_one_cluster([item for _, item in chosen.values()], path)
            for name, (program, item) in sorted(chosen.items()):
                engine.require_etcd(item)
                target = Target(name=name, engine=program, over_ssh=host is not None, image=selection.helper_image)
                found.append((machine, target))
    if missing := [name for name in names if all(target.name != name for _, target in found)]:
        raise engine.not_found(missing[0], seen)
    is_unique = len({target.name for _, target in found}) == len(found)
    addresses = {
        target.name if is_unique else f"{machine}-{target.name}": replace(
            machines[machine], local=False, workload=target
        )
        for machine, target in found
    }
    projects = {engine.project_of(item) for item in seen if engine.name_of(item) == found[0][1].name} - {""}
    return _inventory(min(projects, default=found[0][1].name), addresses)


def _choose(
    listed: Sequence[tuple[str, engine.Inspected]], host: SshConnection | None, names: Sequence[str], paths: set[str]
) -> dict[str, tuple[str, engine.Inspected]]:
    """Return the named containers, and the etcd servers of the Compose file at one of ``paths``, each with its engine."""
    chosen: dict[str, tuple[str, engine.Inspected]] = {}
    for program, item in listed:
        name = engine.name_of(item)
        # One script may start any of a project's services, so it counts only in a container that is named after etcd.
        service = engine.labels_of(item).get("com.docker.compose.service", name)
        may_be_etcd = engine.is_etcd(item) or "etcd" in service + item["Config"]["Image"]
        if name in names or (may_be_etcd and any(engine.is_from_compose_file(item, it) for it in paths)):
            details = engine.with_files(item, partial(engine.Engine(program, host).read_file, name))
            if name in names or engine.is_etcd(details):
                chosen.setdefault(name, (program, details))
    return chosen


def _require_one_cluster(containers: Sequence[engine.Inspected], path: str) -> None:
    """Refuse a file with several clusters. A command would take one for a part of the other, and might stop it."""
    if len(groups := engine.group_by_cluster(containers)) > 1:
        options = " or ".join(f"`--container {','.join(sorted(names))}`" for names in sorted(groups))
        raise UsageError(
            f"{path} has {len(groups)} separate etcd clusters",
            hint=f"use {options} in place of `--compose`; if they are one cluster, name them all",
        )


def _nothing_found(selection: WorkloadSelection, machine: str, seen: Sequence[engine.Inspected]) -> RequorumError:
    error = engine.not_found(selection.containers, seen)
    if selection.compose:
        create = shellwords.join(["docker", "compose", "-f", selection.compose, "create"])
        known = ", ".join(engine.name_of(item) for item in seen if engine.is_etcd(item))
        hint = f"if the project was moved, select its containers with `--container NAME` ({known}); " if known else ""
        hint += f"if the containers were removed, create them without starting them, with `{create}`"
        return UsageError(f"no etcd container on {machine} was created from {selection.compose}", hint=hint)
    return UsageError(f"{error.message} on {machine}", hint=error.advice)
