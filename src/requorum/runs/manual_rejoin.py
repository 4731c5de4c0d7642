"""The commands of a manual recovery on hosts that have no tool to restore a snapshot, as with etcd and etcdctl 3.6.

A copy of one member's data dir becomes a single-member cluster, and the others join it. ``--force-new-cluster`` is
given only to a temporary etcd on Unix sockets, so it never enters a member's settings.
"""

from collections.abc import Iterable

from requorum.base.shell.shellwords import Line, Syntax, chain, comment, line, matching
from requorum.deployments import kinds
from requorum.plans.model import PlanMember, dir_pairs, stored_trees, work_dir_of
from requorum.runs.support import manual_commands

_SOCKET = "unix://localhost:1"


def copy_commands(member: PlanMember, run: str) -> Iterable[Line]:
    """Yield the commands that stage a single-member copy of a member's data, and print its revision."""
    tools, trees = member.tools, stored_trees(member, run, "new")
    wal, snap = dir_pairs(member, run, "new")
    yield comment(
        "this procedure needs one intact data dir, and can lose the last writes; it does not bump the revision, so "
        "restart EVERY client afterward; "
        f"a backup or a damaged WAL needs requorum, or etcdutl {tools.version}"
    )
    yield line("mkdir", "-p", "-m", "0700", wal.work, snap.work, *(tree for tree, _ in trees), wal.kept, snap.kept)
    yield line("cp", "-p", matching(wal.directory, "*.wal"), f"{wal.kept}/")
    yield line(
        "cp",
        "-p",
        f"{snap.directory}/db",
        matching(snap.directory, "*.snap*"),
        f"{snap.kept}/",
        note=manual_commands.NO_SNAP_NOTE,
    )
    etcd = [tools.etcd, "--force-new-cluster", f"--name={member.config.name}", f"--data-dir={trees[0][0]}"]
    etcd += [f"--wal-dir={wal.kept}", "--listen-peer-urls=unix://localhost:2", f"--listen-client-urls={_SOCKET}"]
    etcd += [f"--advertise-client-urls={_SOCKET}"]
    # With a lower quota than the member's, etcd would reject the writes that it replays.
    etcd += [f"--quota-backend-bytes={member.config.quota}"] if member.config.quota else []
    query = [tools.etcdctl, f"--endpoints={_SOCKET}", "--dial-timeout=90s", "--command-timeout=90s"]
    # Without a WAL, etcd would start an empty cluster.
    has_files = line("ls", f"{snap.kept}/db", matching(wal.kept, "*.wal"))
    yield chain(
        has_files,
        line("cd", work_dir_of(member, run)),
        line(
            Syntax("{"),
            *etcd,
            Syntax(">etcd.log 2>&1 &"),
            *(*query, "get", "health", "-w", "fields"),
            Syntax("; kill $!; wait $! || true; }"),
            note="do not choose this host unless it prints a Revision",
        ),
    )
    yield from (line("chown", "-R", f"--reference={directory}", tree) for tree, directory in trees)


def add_command(chosen: PlanMember, joining: PlanMember) -> Line:
    """Return the command that adds a member, for the host of the member ``chosen``."""
    return line(
        *(chosen.tools.etcdctl, *manual_commands.etcdctl_argv((chosen,))[1:], "member", "add"),
        *(joining.config.name, f"--peer-urls={','.join(joining.config.peer_urls)}"),
        note="if it reports an unhealthy cluster, wait 5 s and repeat it",
    )


def start_commands(member: PlanMember, run: str, *, joins: bool) -> Iterable[Line]:
    """Yield the commands that lift a member's fence and start it. If it ``joins``, its data is set aside first."""
    manual, changes = kinds.manual_commands_for(member.deployment), {"initial-cluster-state": "existing"}
    if joins:
        yield from manual_commands.move_commands(dir_pairs(member, run, "old"))
        yield comment("MEMBERS stands for the value of ETCD_INITIAL_CLUSTER that the previous step printed")
        changes["initial-cluster"] = "MEMBERS"
    yield from manual.lift_fence(member.deployment, run, changes, {}, member.config)
    yield from manual_commands.start_commands(member, run)
