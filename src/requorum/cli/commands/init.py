"""``requorum init``: write requorum's own inventory from what is found on some hosts."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from requorum import errors
from requorum.cli import options
from requorum.errors import RequorumError, UsageError

if TYPE_CHECKING:
    from requorum.deployments.values import Named
    from requorum.evidence.model import HostEvidence, MemberEvidence
    from requorum.inventory.inventory import Host
    from requorum.operations.hosts import HostSelection

DEFAULT = "requorum.yaml"


@click.command()
@options.hosts
@click.option("--cluster", default="", help="The cluster's name (default: the inventory's).")
@click.option(
    "--save",
    type=click.Path(path_type=Path, dir_okay=False),
    default=Path(DEFAULT),
    show_default=True,
    help="The file to write.",
)
def init(where: HostSelection, cluster: str, save: Path) -> int:
    """Look at the hosts of an Ansible inventory, or at --hosts A,B,C, and write requorum's own inventory of them.

    It holds roles, units and how to reach the hosts. Names, URLs, directories and certificates are read from the hosts each time.
    """
    from requorum.cli.terminal import console
    from requorum.hosts.system import files
    from requorum.inventory import hooks, own_yaml
    from requorum.inventory.inventory import SCHEMA, from_tree
    from requorum.operations.hosts import opened
    from requorum.operations.survey import survey_hosts

    if save.exists():
        raise UsageError(f"{save} exists already", hint="requorum overwrites nothing: choose another name with --save")
    if not where.given:
        raise UsageError("no host was named", hint="requorum init --hosts A,B,C, or -i INVENTORY")
    with opened(where) as world:
        survey = survey_hosts(world, in_full=False)
        members = {member.host: member for member in survey.members}
        seen = {host.name: host for host in survey.hosts}
        hosts = {host.name: _entry(host, seen[host.name], members.get(host.name)) for host in world.inventory.hosts}
        hosts |= {host.name: {"roles": [*host.roles], **_way(host)} for host in world.inventory.workers}
        name = cluster or world.inventory.cluster
        others = {other: named.as_written() | _settings(named) for other, named in world.inventory.others.items()}
        accepted = {one.name: {"date": one.date, "reason": one.reason} for one in world.inventory.accepted}
        after_recovery = [hooks.as_written(hook) for hook in world.inventory.after_recovery.declared]
    left_out = [host for host, entry in hosts.items() if not entry.get("roles")]
    data = {
        "schema": SCHEMA,
        "cluster": name,
        **({"snapshots": [*world.inventory.snapshots]} if world.inventory.snapshots else {}),
        **({"clusters": others} if others else {}),
        **({"accepted": accepted} if accepted else {}),
        **({hooks.KEY: after_recovery} if after_recovery else {}),
        "hosts": {host: body for host, body in hosts.items() if body.get("roles")},
    }
    if not data["hosts"]:
        raise RequorumError("no etcd and no API server was found on these hosts")
    text = own_yaml.dump(data)
    try:
        from_tree(own_yaml.parse(text), save)
    except UsageError as err:
        raise UsageError(
            f"the new inventory would be invalid: {err.message}", hint=err.hint, changed="nothing was written"
        ) from err
    if not files.create_exclusively(save.absolute(), text.encode()):
        raise UsageError(f"{save} exists already")
    console.console().print(f"{save}: {len(data['hosts'])} hosts of cluster {name}")
    for host in left_out:
        console.console().print(
            f"left out: {host} ({seen[host].unreachable or 'neither etcd nor an API server is there'})"
        )
    return errors.DONE_WITH_WARNINGS if left_out else errors.DONE


def _settings(named: Named) -> dict[str, str]:
    """Return the keys that the operator set for a deployment. ``as_written`` omits a static pod's manifest."""
    return {key: getattr(named, key) for key in named.keys if getattr(named, key)}


def _entry(host: Host, seen: HostEvidence, member: MemberEvidence | None) -> dict[str, Any]:

    roles = []
    found = member is not None and member.known_deployment is not None and member.known_deployment.supervised
    if found:
        roles.append("etcd")
    servers = {service.unit for service in seen.services} | {f"{pod.program}.service" for pod in seen.pods}
    if "kube-apiserver.service" in servers or ("control-plane" in host.roles and seen.services and not found):
        roles.append("control-plane")
    entry: dict[str, Any] = {"roles": roles, **_way(host)}
    if found and member is not None and member.known_deployment:
        named = member.known_deployment.named.as_written()
        entry.update({"etcd": named} if named else {})
    return entry


def _way(host: Host) -> dict[str, Any]:
    from requorum.hosts.ssh import client

    entry: dict[str, Any] = {}
    address = host.address
    if address.local:
        entry["local"] = True
    elif address.host != host.name:
        entry["address"] = address.host
    for key, value in (
        ("user", address.user),
        ("port", address.port),
        ("key", address.key),
        ("python", address.python),
    ):
        if value:
            entry[key] = value
    way = ["-o", f"ProxyCommand={client.through(address.via)}"] if address.via else []
    if way or address.ssh_args:
        entry["ssh_args"] = [*way, *address.ssh_args]
    return entry
