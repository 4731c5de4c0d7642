"""The plain recovery by hand, with this cluster's own names and paths: for the day when requorum is not at hand. Pure.

It restores a db without its log, so it loses the last writes, which a recovery by requorum keeps.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from requorum.deployments import kinds
from requorum.deployments.systemd.manual_commands import systemctl
from requorum.evidence.model import HostEvidence
from requorum.procedures.model import PlanMember, parts_of, trees_of, work_of
from requorum.run.support import manual_commands
from requorum.shellwords import PIPE, Line, Syntax, chain, comment, line, matching

BUMP = 1_000_000_000
"""More revisions than a client can have seen beyond the db (etcd's guide to disaster recovery)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Section:
    """One step: the commands by the host that they are typed on, as root. All are done before the next step begins."""

    title: str
    commands: dict[str, tuple[str, ...]]


def runbook(
    members: Sequence[PlanMember], hosts: Sequence[HostEvidence], run: str, *, auth_enabled: bool = False
) -> tuple[Section, ...]:
    """Every step; ``run`` names the folders that it makes, and the new cluster's token."""
    cluster = ",".join(f"{member.config.name}={url}" for member in members for url in member.config.peer_urls)

    def each(lines: Callable[[PlanMember], Iterable[Line]]) -> dict[str, tuple[Line, ...]]:
        return {member.host: tuple(lines(member)) for member in members}

    bump = all(member.tools.can_bump for member in members)  # all must come to one revision
    log_in = [manual_commands.LOG_IN] if auth_enabled else []
    steps = {
        "Stop what writes to etcd": {host.name: _stop(host, run) for host in hosts},
        "Stop etcd, and keep it from starting": each(
            lambda one: kinds.by_hand(one.deployment).fence(one.deployment, run)
        ),
        "Find the db with the highest revision that can be read, or take a backup": each(lambda one: _look(one, run)),
        "Copy that one file to every member: all must show the same checksum": each(
            lambda one: [line("sha256sum", f"{work_of(one, run)}/chosen.db", note="copy it to this path first")]
        ),
        "Restore it beside the old data; go on only if that works on every host": each(
            lambda one: _restore(one, run, cluster, bump=bump)
        ),
        "Set the old data aside, and move the new data in": each(lambda one: _swap(one, run)),
        "Line by line: make each edit that a comment names, and remove any force-new-cluster": each(
            lambda one: _configure(one, run, cluster)
        ),
        "Start etcd on all hosts": each(lambda one: kinds.by_hand(one.deployment).start(one.deployment)),
        "Check: every member is healthy, and all have one hash": each(lambda member: [*log_in, *_health(member)]),
        "Bring the rest back; afterwards restart kubelet on every other node": {
            host.name: _back(host, run) for host in hosts
        },
    }
    return tuple(
        Section(title=title, commands={host: lines for host, lines in commands.items() if lines})
        for title, commands in steps.items()
        if any(commands.values())
    )


def _stop(host: HostEvidence, run: str) -> tuple[Line, ...]:
    return (
        *(manual_commands.fence_pod(pod, run) for pod in host.pods),
        *(line(*systemctl("stop", service.unit)) for service in host.services),
        *map(manual_commands.stop_pod, host.pods),
    )


def _back(host: HostEvidence, run: str) -> tuple[Line, ...]:
    return (
        *(line(*systemctl("start", service.unit)) for service in reversed(host.services) if service.wanted),
        *(manual_commands.restore_pod(pod, run) for pod in host.pods),
    )


def _look(member: PlanMember, run: str) -> Iterable[Line]:
    yield line("mkdir", "-p", "-m", "0700", work_of(member, run))
    if member.bring_tools:
        yield from kinds.by_hand(member.deployment).bring(member.deployment, member.tools.folder, member.tools.version)
    yield line(
        member.tools.etcdutl, "snapshot", "status", "-w", "table", f"{parts_of(member, run, 'old')[1].folder}/db"
    )


def _restore(member: PlanMember, run: str, cluster: str, *, bump: bool) -> Iterable[Line]:
    trees = trees_of(member, run, "new")
    words = [member.tools.etcdutl, "snapshot", "restore", f"{work_of(member, run)}/chosen.db", "--skip-hash-check"]
    words += [f"{flag}={tree}" for flag, (tree, _) in zip(("--data-dir", "--wal-dir"), trees, strict=False)]
    words += [f"--name={member.config.name}", f"--initial-cluster={cluster}", f"--initial-cluster-token={run}"]
    words += [f"--initial-advertise-peer-urls={','.join(member.config.peer_urls)}"]
    yield comment("if chosen.db is a backup, leave --skip-hash-check out: its checksum tells whether it is whole")
    if not bump:
        yield comment(
            "this etcd cannot raise the revision, so it goes back: restart EVERY client afterwards, controllers too"
        )
    yield line(*words, *([f"--bump-revision={BUMP}", "--mark-compacted"] if bump else []))
    yield from (line("chown", "-R", f"--reference={folder}", tree) for tree, folder in trees)


def _swap(member: PlanMember, run: str) -> Iterable[Line]:
    yield from manual_commands.moved(parts_of(member, run, "old"))
    wal, snap, data = (*(part.folder for part in parts_of(member, run, "old")), member.place.data_dir)
    yield chain(
        line(Syntax("!"), "ls", f"{snap}/db", matching(wal, "*.wal"), Syntax("2>/dev/null"), PIPE, "grep", "."),
        *manual_commands.moved(parts_of(member, run, "new"), back=True),
        line("chown", f"--reference={data}", f"{data}/member", snap, wal),
        line("echo", "swapped", note="else stop here"),
    )


def _configure(member: PlanMember, run: str, cluster: str) -> Iterable[Line]:
    words = kinds.by_hand(member.deployment)
    changes = {"initial-cluster": cluster, "initial-cluster-token": run, "initial-cluster-state": "existing"}
    return words.lift(member.deployment, run, changes, {}, member.config)


def _health(member: PlanMember) -> Iterable[Line]:
    yield line(member.tools.etcdctl, *manual_commands.ctl((member,))[1:], "--command-timeout=90s", "endpoint", "health")
    yield line(member.tools.etcdctl, *manual_commands.ctl((member,), slow=True)[1:], "endpoint", "hashkv")
