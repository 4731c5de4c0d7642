"""Generate a manual recovery procedure with this cluster's names and paths, for use when requorum is unavailable.

The procedure restores a db without its WAL, so it loses the latest writes, which requorum itself would preserve.
If a host has no tool for that, it uses :mod:`requorum.runs.manual_rejoin` instead.
"""

import functools
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from requorum.base.shell.shellwords import PIPE, Line, Syntax, chain, comment, line, matching
from requorum.deployments import kinds
from requorum.deployments.controlplane import manual_commands as service_commands
from requorum.plans.model import PlanMember, dir_pairs, stored_trees, work_dir_of
from requorum.runs import manual_rejoin
from requorum.runs.support import manual_commands
from requorum.survey.evidence.model import HostEvidence

BUMP = 1_000_000_000
"""A revision bump large enough to exceed any revision that a client has seen (from etcd's disaster recovery guide)."""
_Commands = dict[str, tuple[Line, ...]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Section:
    """One step of a manual recovery. It must finish on every host before the next step starts.

    ``commands`` maps each host to the commands to run on it as root.
    """

    title: str
    commands: dict[str, tuple[str, ...]]


def runbook(
    members: Sequence[PlanMember], hosts: Sequence[HostEvidence], run: str, *, auth_enabled: bool = False
) -> tuple[Section, ...]:
    """Return the steps of a manual recovery. ``run`` is used as the work directory name and the new cluster token."""
    per_host = functools.partial(_per_host, members)
    can_restore = all(member.tools.etcdutl for member in members)
    log_in = [manual_commands.LOGIN_COMMENT] if auth_enabled else []
    steps = {
        "Stop the services that write to etcd": {host.name: _stop_commands(host, run) for host in hosts},
        "Stop etcd and prevent it from restarting": per_host(
            lambda member: kinds.manual_commands_for(member.deployment).fence(member.deployment, run)
        ),
        **(_restore_steps(members, run) if can_restore else _rejoin_steps(members, run, log_in)),
        "Check that all members are healthy and report the same hash": per_host(
            lambda member: [*log_in, *_health_commands(member)]
        ),
        "Start the services that you stopped earlier, then restart kubelet on all other nodes": {
            host.name: _restart_commands(host, run) for host in hosts
        },
    }
    return tuple(
        Section(title=title, commands={host: lines for host, lines in commands.items() if lines})
        for title, commands in steps.items()
        if any(commands.values())
    )


def _per_host(members: Sequence[PlanMember], lines: Callable[[PlanMember], Iterable[Line]]) -> _Commands:
    return {member.host: tuple(lines(member)) for member in members}


def _restore_steps(members: Sequence[PlanMember], run: str) -> dict[str, _Commands]:
    """Return the steps that restore one db on every member, and start them."""
    per_host = functools.partial(_per_host, members)
    cluster = ",".join(f"{member.config.name}={url}" for member in members for url in member.config.peer_urls)
    bump = all(member.tools.can_bump for member in members)  # all members must end up at the same revision
    return {
        "Choose the readable db with the highest revision, or use a backup": per_host(
            lambda member: _inspect_commands(member, run)
        ),
        "Copy the chosen file to every member and check that the checksums match": per_host(
            lambda member: [
                line("sha256sum", f"{work_dir_of(member, run)}/chosen.db", note="copy the file to this path first")
            ]
        ),
        (
            "Restore the chosen file into a new directory next to the old data; continue only if this succeeds on "
            "every host"
        ): per_host(lambda member: _restore_commands(member, run, cluster, bump=bump)),
        "Set the old data aside and move the new data into place": per_host(lambda member: _swap_commands(member, run)),
        (
            "Edit etcd's configuration as described in the comments below, and remove any force-new-cluster setting"
        ): per_host(lambda member: _configure_commands(member, run, cluster)),
        "Start etcd on all hosts": per_host(lambda member: manual_commands.start_commands(member, run)),
    }


def _rejoin_steps(members: Sequence[PlanMember], run: str, log_in: Sequence[Line]) -> dict[str, _Commands]:
    """Return the steps that start one member alone, and add the others one at a time."""
    steps = {
        "Start a temporary etcd on a copy of each data dir, and choose the host with the highest revision": _per_host(
            members,
            lambda member: [*_prepare_commands(member, run), *log_in, *manual_rejoin.copy_commands(member, run)],
        ),
        "On the chosen host ONLY: move the copy into place, edit etcd's configuration, and start etcd": _per_host(
            members,
            lambda member: [
                *_swap_commands(member, run),
                *manual_rejoin.start_commands(member, run, joins=False),
                _wait_command(member),
            ],
        ),
    }
    for joining in members if len(members) > 1 else ():
        unless = f"Unless you chose {joining.host}"
        steps[f"{unless}: add {joining.name} to the cluster, on the chosen host ONLY"] = {
            member.host: (manual_rejoin.add_command(member, joining),) for member in members if member is not joining
        }
        steps[f"{unless}: set {joining.name}'s old data aside, edit its configuration, and start it"] = {
            joining.host: (*manual_rejoin.start_commands(joining, run, joins=True), _wait_command(joining))
        }
    return steps


def _stop_commands(host: HostEvidence, run: str) -> tuple[Line, ...]:
    return (
        *(manual_commands.fence_pod(pod, run) for pod in host.pods),
        *service_commands.fence(host.services, run),
        *map(manual_commands.stop_pod, host.pods),
    )


def _restart_commands(host: HostEvidence, run: str) -> tuple[Line, ...]:
    return (
        *service_commands.release(host.services[::-1], run),
        *(manual_commands.restore_pod(pod, run) for pod in host.pods),
    )


def _prepare_commands(member: PlanMember, run: str) -> Iterable[Line]:
    yield line("mkdir", "-p", "-m", "0700", work_dir_of(member, run))
    if member.bring_tools:
        yield from kinds.manual_commands_for(member.deployment).copy_binaries(
            member.deployment, member.tools.folder, member.tools.version
        )


def _inspect_commands(member: PlanMember, run: str) -> Iterable[Line]:
    yield from _prepare_commands(member, run)
    yield line(
        member.tools.etcdutl, "snapshot", "status", "-w", "table", f"{dir_pairs(member, run, 'old')[1].directory}/db"
    )


def _restore_commands(member: PlanMember, run: str, cluster: str, *, bump: bool) -> Iterable[Line]:
    trees = stored_trees(member, run, "new")
    argv = [member.tools.etcdutl, "snapshot", "restore", f"{work_dir_of(member, run)}/chosen.db", "--skip-hash-check"]
    argv += [f"{flag}={tree}" for flag, (tree, _) in zip(("--data-dir", "--wal-dir"), trees, strict=False)]
    argv += [f"--name={member.config.name}", f"--initial-cluster={cluster}", f"--initial-cluster-token={run}"]
    argv += [f"--initial-advertise-peer-urls={','.join(member.config.peer_urls)}"]
    yield comment("if chosen.db is a backup, omit --skip-hash-check so that its checksum is verified")
    if not bump:
        yield comment(
            "this version's tools cannot bump the revision, so the revision will go backward: restart EVERY "
            "client afterward, including controllers"
        )
    yield line(*argv, *([f"--bump-revision={BUMP}", "--mark-compacted"] if bump else []))
    yield from (line("chown", "-R", f"--reference={directory}", tree) for tree, directory in trees)


def _swap_commands(member: PlanMember, run: str) -> Iterable[Line]:
    yield from manual_commands.move_commands(dir_pairs(member, run, "old"))
    wal, snap, data = (*(part.directory for part in dir_pairs(member, run, "old")), member.place.data_dir)
    yield chain(
        line(Syntax("!"), "ls", f"{snap}/db", matching(wal, "*.wal"), Syntax("2>/dev/null"), PIPE, "grep", "."),
        *manual_commands.move_commands(dir_pairs(member, run, "new"), back=True),
        line("chown", f"--reference={data}", f"{data}/member", snap, wal),
        line("echo", "swapped", note="continue only if this command prints 'swapped'"),
    )


def _configure_commands(member: PlanMember, run: str, cluster: str) -> Iterable[Line]:
    manual = kinds.manual_commands_for(member.deployment)
    changes = {"initial-cluster": cluster, "initial-cluster-token": run, "initial-cluster-state": "existing"}
    return manual.lift_fence(member.deployment, run, changes, {}, member.config)


def _wait_command(member: PlanMember) -> Line:
    return line(
        member.tools.etcdctl,
        *manual_commands.etcdctl_argv((member,))[1:],
        "--dial-timeout=90s",
        "--command-timeout=90s",
        "endpoint",
        "health",
        note="repeat until it is healthy; a member can take minutes to catch up",
    )


def _health_commands(member: PlanMember) -> Iterable[Line]:
    yield _wait_command(member)
    yield line(member.tools.etcdctl, *manual_commands.etcdctl_argv((member,), slow=True)[1:], "endpoint", "hashkv")
