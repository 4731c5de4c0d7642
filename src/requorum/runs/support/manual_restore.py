"""The command with which an operator restores a snapshot by hand. A run does not execute it."""

from collections.abc import Sequence

from requorum.base.shell.shellwords import Line, comment, line
from requorum.etcd import versions
from requorum.hosts.etcd_programs.binaries import Binaries


def lines(tools: Binaries, args: Sequence[str], bump: int) -> tuple[Line, ...]:
    """Return ``snapshot restore ARGS`` for the installed tools, after a comment on anything that they cannot do."""
    notes = []
    if not tools.etcdutl:
        notes.append(
            f"requorum writes these files itself; by hand, this step needs etcd {tools.version}'s own tools, from "
            "its release archive"
        )
    if bump and tools.can_bump:
        args = [*args, "--bump-revision", str(bump), "--mark-compacted"]
    elif bump:
        notes.append(
            f"requorum also bumps the revision by {bump}, which the tools of etcd {tools.version} cannot do; after a "
            "manual restore, restart every client"
        )
    program = tools.etcdutl or versions.restore_tool(tools.version)
    return (*map(comment, notes), line(program, "snapshot", "restore", *args))
