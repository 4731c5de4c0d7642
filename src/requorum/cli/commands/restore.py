"""``requorum restore``: go back to a snapshot on purpose."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.base.messages.suggestion import suggest
from requorum.cli import confirm as cli_confirm
from requorum.cli import options
from requorum.cli.terminal import current_call

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection
    from requorum.plans.choices import Choices
    from requorum.plans.model import Plan, Purpose


@click.command(context_settings={"allow_extra_args": True})  # to explain a pattern that the shell has expanded
@click.argument("snapshot", type=click.Path(readable=False), required=False)
@click.option(
    "--at",
    callback=options.parse_point,
    metavar="REVISION|TIME",
    help="Go back to this revision, or to a time such as 30m, 03:14 or 2026-01-31T03:14:07Z. The data comes from a db's "
    "own history, or from a backup and the WAL. SNAPSHOT is then optional.",
)
@click.option(
    "--timeline",
    default="",
    metavar="NAME",
    help="Take `latest` from this timeline. `requorum backup list` shows the names.",
)
@click.option(
    "--move",
    is_flag=True,
    help="These hosts replace the cluster that the data is from. The store records that, and refuses the original's "
    "backups from then on.",
)
@click.option(
    "--drill",
    is_flag=True,
    help="Only test the restore, on spare hosts. It writes nothing to the store, runs no hooks, and leaves Kubernetes' "
    "controller manager and scheduler stopped.",
)
@click.option(
    "--with-controllers",
    is_flag=True,
    help="With --drill, start the controller manager and the scheduler too. They may act on the original's cloud "
    "resources.",
)
@click.option(
    "--from-other-cluster",
    is_flag=True,
    help="Restore a snapshot of another cluster, although these hosts have data of their own. Empty hosts need no option.",
)
@click.option(
    "--replace-keys",
    is_flag=True,
    help="Also replace the hosts' Kubernetes CAs, service account key and EncryptionConfiguration where they differ from "
    "the named or newest stored backup's, as on freshly installed hosts. Missing files are put back without this option.",
)
@options.cluster_selection
@options.ignored_checks
@options.stores
@options.powered_off
@options.without()
@options.seen_revision
@options.drop_leased_keys
@click.option("--dry-run", is_flag=True, help="Print the plan, including all its commands, but do not change anything.")
@options.explain
@cli_confirm.options
@options.output("name")
@options.as_choices
def restore(
    snapshot: str | None,
    at: float | None,
    timeline: str,
    move: bool,
    drill: bool,
    with_controllers: bool,
    from_other_cluster: bool,
    replace_keys: bool,
    where: HostSelection,
    choices: Choices,
    dry_run: bool,
    explain: bool,
    yes: bool,
    confirm: str,
    output: str,
) -> int:
    """Take the cluster back to SNAPSHOT or to a revision, and discard every later write.

    SNAPSHOT is `latest`, the ID of a stored backup, a file on this machine, or HOST:/PATH for a host in the inventory.
    Use NAME/latest or NAME/ID if the stores know the cluster by another name. With --store, other stores are read only
    for an ID that it lacks. `latest` includes the WAL archive after the newest backup; an ID does not.

    With --at TIME, the result is the newest state that the WAL archive, the backups or the members show to be no later.
    With --at REVISION and no SNAPSHOT, the members' files are tried first, and then the backups. If the revision is out
    of reach, the command names the nearest ones that are not, and exits with 4.

    The cluster may be serving or down. To keep as many writes as possible instead, use `requorum recover`.

    The command verifies the snapshot, states how many writes it will discard, and asks you to type the cluster name.
    It stages the snapshot on every member with a revision bump, if possible while the cluster still serves. It fences
    etcd, kubelet and the control plane, and sets the current data aside. Use `requorum rollback RUN` to put the data back.

    A restore onto other hosts is a --move or a --drill. With neither option, the command asks. With --yes, it then makes
    a copy, which is backed up but does not replace the original.

    To undo an upgrade, install the older etcd, and restore a snapshot from before the upgrade.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import recovery as render_recovery
    from requorum.features.restore import restore as operation
    from requorum.operations import hosts

    if extra := click.get_current_context().args:
        raise errors.UsageError(
            f"{len(extra) + 1} files were named, but a restore needs exactly one snapshot", hint="name one file"
        )
    if not snapshot and (at is None or snapshot is not None):
        raise errors.UsageError("no snapshot was named", hint="name a file or `latest`, or pass only `--at REVISION`")
    snapshot = snapshot or ""
    if where.cluster == hosts.ALL:
        raise errors.UsageError(
            "--cluster all cannot be used, because a snapshot or revision belongs to a single cluster"
        )
    if move and drill:
        raise errors.UsageError(
            "--move and --drill cannot be combined", hint="a move replaces the original; a drill does not"
        )
    purpose: Purpose = ""
    if move:
        purpose = "move"
    elif drill:
        purpose = "drill"
    revision, time = (at, None) if isinstance(at, int) else (None, at)
    request = operation.Request(
        snapshot=snapshot,
        choices=choices,
        at=revision,
        at_time=time,
        from_other_cluster=from_other_cluster,
        replace_keys=replace_keys,
        timeline=timeline,
        purpose=purpose,
        with_controllers=with_controllers,
    )
    with hosts.open_cluster(where, choices.powered_off) as access:
        if not dry_run:
            operator = cli_confirm.make_operator(yes, confirm, output, explain=explain)
            return render_recovery.report_recovery(operation.run_request(access, request, operator), output)
        planned = operation.plan_request(access, request)
    if options.is_machine_readable(output):
        again = current_call.again(*_fixed_point(planned.plan, at), without=("--dry-run", "--at"))
        render.print_plan_data(planned.plan, output, suggest(*again))
    else:
        render_recovery.print_plan(planned, wide=output == "wide", explain=explain, commands=True)
    for note in planned.notes:
        where.tell(note)
    return errors.DONE


def _fixed_point(plan: Plan, at: float | None) -> tuple[str, ...]:
    """Return the option that selects the same point later, when a time such as 30m has moved on."""
    if at is None or plan.source is None:
        return ()
    # In the stores, a time also selects the timeline, which a revision does not.
    if not isinstance(at, int) and plan.source.db_origin == "stored-backup":
        return "--at", datetime.fromtimestamp(at, UTC).isoformat()
    return "--at", str(plan.source.revision)
