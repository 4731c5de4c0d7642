"""The plain recovery by hand, with this cluster's own names and paths: for the day when requorum is not at hand. Pure.

It restores a db without its log, so it loses the last writes, which a recovery by requorum keeps.
"""

import shlex
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from shlex import quote as q

from requorum.deployments import controlplane, kinds
from requorum.procedures.values import PlanMember, parts_of, trees_of, work_of
from requorum.run import by_hand
from requorum.survey.evidence import HostEvidence

BUMP = 1_000_000_000
"""More revisions than a client can have seen beyond the db (etcd's guide to disaster recovery)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Section:
    """One step: the commands by the host that they are typed on, as root. All are done before the next step begins."""

    title: str
    commands: dict[str, tuple[str, ...]]


def runbook(members: Sequence[PlanMember], hosts: Sequence[HostEvidence], run: str) -> tuple[Section, ...]:
    """Every step; ``run`` names the folders that it makes, and the new cluster's token."""
    cluster = ",".join(f"{member.config.name}={url}" for member in members for url in member.config.peer_urls)

    def each(lines: Callable[[PlanMember], Iterable[str]]) -> dict[str, tuple[str, ...]]:
        return {member.host: tuple(lines(member)) for member in members}

    bump = all(member.tools.can_bump for member in members)  # all must come to one revision
    steps = {
        "Stop what writes to etcd": {host.name: _stop(host, run) for host in hosts},
        "Stop etcd, and keep it from starting": each(
            lambda one: kinds.by_hand(one.deployment).fence(one.deployment, run)
        ),
        "Find the db with the highest revision that can be read, or take a backup": each(lambda one: _look(one, run)),
        "Copy that one file to every member: all must show the same checksum": each(
            lambda one: [f"sha256sum {q(work_of(one, run))}/chosen.db  # copy it to this path first"]
        ),
        "Restore it beside the old data; go on only if that works on every host": each(
            lambda one: _restore(one, run, cluster, bump=bump)
        ),
        "Set the old data aside, and move the new data in": each(lambda one: _swap(one, run)),
        "Line by line: make each edit that a comment names, and remove any force-new-cluster": each(
            lambda one: _configure(one, run, cluster)
        ),
        "Start etcd on all hosts": each(lambda one: kinds.by_hand(one.deployment).start(one.deployment)),
        "Check: every member is healthy, and all have one hash": each(_health),
        "Bring the rest back; afterwards restart kubelet on every other node": {
            host.name: _back(host, run) for host in hosts
        },
    }
    return tuple(
        Section(title=title, commands={host: lines for host, lines in commands.items() if lines})
        for title, commands in steps.items()
        if any(commands.values())
    )


def _stop(host: HostEvidence, run: str) -> tuple[str, ...]:
    return (
        *(controlplane.fence_by_hand(pod, run) for pod in host.pods),
        *(f"systemctl stop {q(service.unit)}" for service in host.services),
        *map(controlplane.stop_by_hand, host.pods),
    )


def _back(host: HostEvidence, run: str) -> tuple[str, ...]:
    return (
        *(f"systemctl start {q(service.unit)}" for service in reversed(host.services) if service.wanted),
        *(controlplane.give_back_by_hand(pod, run) for pod in host.pods),
    )


def _look(member: PlanMember, run: str) -> Iterable[str]:
    yield f"mkdir -p -m 0700 {q(work_of(member, run))}"
    if member.bring_tools:
        yield from kinds.by_hand(member.deployment).bring(member.deployment, member.tools.folder, member.tools.version)
    yield f"{q(member.tools.etcdutl)} snapshot status -w table {q(parts_of(member, run, 'old')[1].folder)}/db"


def _restore(member: PlanMember, run: str, cluster: str, *, bump: bool) -> Iterable[str]:
    trees = trees_of(member, run, "new")
    words = [member.tools.etcdutl, "snapshot", "restore", f"{work_of(member, run)}/chosen.db", "--skip-hash-check"]
    words += [f"{flag}={tree}" for flag, (tree, _) in zip(("--data-dir", "--wal-dir"), trees, strict=False)]
    words += [f"--name={member.config.name}", f"--initial-cluster={cluster}", f"--initial-cluster-token={run}"]
    words += [f"--initial-advertise-peer-urls={','.join(member.config.peer_urls)}"]
    yield "# if chosen.db is a backup, leave --skip-hash-check out: its checksum tells whether it is whole"
    if not bump:
        yield "# this etcd cannot raise the revision, so it goes back: restart EVERY client afterwards, controllers too"
    yield shlex.join(words + ([f"--bump-revision={BUMP}", "--mark-compacted"] if bump else []))
    yield from (f"chown -R --reference={q(folder)} {q(tree)}" for tree, folder in trees)


def _swap(member: PlanMember, run: str) -> Iterable[str]:
    yield from by_hand.moved(parts_of(member, run, "old"))
    wal, snap, data = (*(q(part.folder) for part in parts_of(member, run, "old")), q(member.place.data_dir))
    empty = f"! ls {snap}/db {wal}/*.wal 2>/dev/null | grep ."
    owned = f"chown --reference={data} {data}/member {snap} {wal}"
    yield " && ".join(
        [empty, *by_hand.moved(parts_of(member, run, "new"), back=True), owned, "echo swapped  # else stop here"]
    )


def _configure(member: PlanMember, run: str, cluster: str) -> Iterable[str]:
    words = kinds.by_hand(member.deployment)
    changes = {"initial-cluster": cluster, "initial-cluster-token": run, "initial-cluster-state": "existing"}
    return words.lift(member.deployment, run, changes, {}, member.config)


def _health(member: PlanMember) -> Iterable[str]:
    etcdctl = shlex.join([member.tools.etcdctl, f"--endpoints={member.config.endpoint}", *by_hand.tls_flags(member)])
    return f"{etcdctl} --command-timeout=90s endpoint health", f"{etcdctl} endpoint hashkv"
