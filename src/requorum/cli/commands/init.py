"""``requorum init``: inspect the hosts and write a requorum inventory."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from requorum.base import errors
from requorum.base.errors import RequorumError, UsageError
from requorum.base.messages.phrases import format_count
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.inventory.inventory import Host, Inventory
    from requorum.operations.hosts import HostSelection
    from requorum.survey.evidence.model import HostEvidence, MemberEvidence

DEFAULT_FILE = "requorum.yaml"


@click.command()
@options.host_selection
@click.option(
    "--cluster",
    default="",
    help="The cluster name for the new inventory (default: the name in the inventory that you supplied).",
)
@click.option(
    "--save",
    type=click.Path(path_type=Path, dir_okay=False),
    default=Path(DEFAULT_FILE),
    show_default=True,
    help="Write the inventory to this file, which must not exist yet.",
)
def init(where: HostSelection, cluster: str, save: Path) -> int:
    """Inspect the hosts given with -i or --hosts, and write a requorum inventory for them.

    It also accepts --statefulset, --compose and --container. Without any of these, it looks for a StatefulSet that
    runs etcd.

    The inventory lists each host's roles, etcd unit and ssh settings. It omits member names, URLs, directories and
    certificates, because every command reads those from the hosts.

    Exits with 3 if a host was omitted because neither etcd nor an API server was found on it.
    """
    from requorum.base.serialization import yaml_writer
    from requorum.cli.terminal import console
    from requorum.hosts.system import files
    from requorum.inventory import entries, yaml_tree
    from requorum.inventory.file_names import USUAL_DIRECTORIES
    from requorum.inventory.inventory import SCHEMA, from_tree
    from requorum.operations.hosts import open_cluster
    from requorum.operations.survey import survey_hosts
    from requorum.verdict.checks import refusals

    if save.exists():
        raise UsageError(f"{save} already exists", hint="choose another file name with `--save FILE`")
    where = where if where.given else _only_statefulset(where)
    with open_cluster(where) as access:
        if problem := access.inventory.backups.problem:  # dropping a bad recipient would turn encryption off
            raise UsageError(problem, hint="correct the inventory's backup settings")
        survey = survey_hosts(access, in_full=False)
        refusals.require_no_distribution(survey)
        members = {member.host: member for member in survey.members}
        surveyed = {host.name: host for host in survey.hosts}
        hosts = {
            host.name: _host_entry(host, surveyed[host.name], members.get(host.name)) for host in access.inventory.hosts
        }
        hosts |= {host.name: {"roles": [*host.roles], **entries.connection(host)} for host in access.inventory.workers}
        name = cluster or access.inventory.cluster
        sections = _kept_sections(access.inventory)
    omitted = [host for host, entry in hosts.items() if not entry.get("roles")]
    listed = {host: entry for host, entry in hosts.items() if entry.get("roles")}
    if not listed:
        raise RequorumError("neither etcd nor an API server was found on any of the hosts")
    text = yaml_writer.config({"schema": SCHEMA, "cluster": name, **sections, "hosts": listed})
    try:
        from_tree(yaml_tree.parse_native(text), save)
    except UsageError as err:
        raise UsageError(
            f"the new inventory would be invalid: {err.message}", hint=err.advice, changed="nothing was written"
        ) from err
    if not files.create_exclusively(save.absolute(), text.encode()):
        raise UsageError(f"{save} already exists")
    console.console().print(f"wrote {save}: {format_count(len(listed), 'host')} in cluster {name}")
    if not cluster and name in USUAL_DIRECTORIES:
        console.console().print(
            f"note: the cluster and its backups are named {name}, after a directory; before the first backup, change "
            f"`cluster` and any `backups.name` in {save} to a name that no other cluster has"
        )
    for host in omitted:
        console.console().print(
            f"omitted {host}: {surveyed[host].unreachable or 'neither etcd nor an API server was found'}"
        )
    return errors.DONE_WITH_WARNINGS if omitted else errors.DONE


def _kept_sections(inventory: Inventory) -> dict[str, Any]:
    """Return the optional sections that the new inventory takes from the supplied one. Empty ones are omitted."""
    from requorum.inventory import backup_section, entries, hooks

    sections: dict[str, Any] = {
        "tools": str(inventory.tools.absolute()) if inventory.tools else "",
        "snapshots": [*inventory.snapshots],
        "clusters": {name: entries.deployment(spec) for name, spec in inventory.others.items()},
        "accepted": entries.accepted(inventory),
        hooks.KEY: [hooks.to_entry(hook) for hook in inventory.after_recovery.declared],
    }
    if backups := backup_section.to_entry(inventory.backups):
        sections[backup_section.KEY] = {"name": inventory.backup_name} | backups
    return {key: section for key, section in sections.items() if section}


def _only_statefulset(where: HostSelection) -> HostSelection:
    """Select the one StatefulSet that runs etcd. Raises UsageError if there are none or several."""
    from requorum.base.shell import shellwords
    from requorum.operations import workloads

    hint = "run `requorum init --hosts A,B,C`, `requorum init -i INVENTORY` or `requorum init --compose FILE`"
    try:
        found = workloads.find_statefulsets(where.workload)
    except RequorumError as err:
        raise UsageError(
            f"no hosts were specified, and no StatefulSets can be listed: {err.message}", hint=hint
        ) from err
    if not found:
        raise UsageError("no hosts were specified, and no StatefulSet runs etcd", hint=hint)
    if len(found) > 1:
        given = [word for pair in where.workload.args if pair[1] for word in pair]
        hint = f"choose one, as in `{shellwords.requorum('init', '--statefulset', found[0], *given)}`"
        raise UsageError(f"several StatefulSets run etcd: {', '.join(found)}", hint=hint)
    return replace(where, workload=replace(where.workload, statefulset=found[0]))


def _host_entry(host: Host, surveyed: HostEvidence, member: MemberEvidence | None) -> dict[str, Any]:
    from requorum.inventory import entries

    if host.etcd.in_helper:  # a member that cannot be read now is still a member
        return {"roles": ["etcd"], **entries.connection(host)}
    roles = []
    deployment = member.known_deployment if member else None
    # A plain process has its deployment from the inventory, so only its configuration file shows that it exists.
    runs_etcd = bool(member and deployment and (deployment.supervised or member.known_config))
    if runs_etcd:
        roles.append("etcd")
    if surveyed.has_api_server or ("control-plane" in host.roles and surveyed.services and not runs_etcd):
        roles.append("control-plane")
    entry: dict[str, Any] = {"roles": roles, **entries.connection(host)}
    if runs_etcd and deployment:
        spec = deployment.named.to_inventory()
        entry.update({"etcd": spec} if spec else {})
    return entry
