"""``requorum recover`` and ``requorum resume``: start a recovery, or continue an interrupted run."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum.base.errors import UsageError
from requorum.cli import confirm as cli_confirm
from requorum.cli import options, repair_options

if TYPE_CHECKING:
    from requorum.cli.guide.looking import Look
    from requorum.operations.hosts import ClusterAccess, HostSelection
    from requorum.plans.choices import Choices


@click.command()
@options.cluster_selection
@options.ignored_checks
@options.stores
@options.snapshots
@click.option(
    "--plan",
    "plan_path",
    type=click.Path(path_type=Path),
    help="Execute a plan saved with `requorum plan --save FILE`. Refused if the disks have changed since then. "
    "Cannot be combined with --snapshot, --source, --powered-off, --without or --seen-revision.",
)
@options.source
@options.powered_off
@options.without()
@options.seen_revision
@options.drop_leased_keys
@repair_options.renew_certificates
@repair_options.change_address
@repair_options.repair_files
@options.explain
@cli_confirm.options
@options.output("name")
@options.as_choices
def recover(
    where: HostSelection,
    choices: Choices,
    plan_path: Path | None,
    explain: bool,
    yes: bool,
    confirm: str,
    output: str,
) -> int:
    """Recover a cluster that is down, by starting its members as is or by rebuilding it.

    The command surveys the disks, makes a plan, and asks for confirmation twice. After the first confirmation, it
    fences etcd, kubelet and the control plane, and surveys the disks again. For a rebuild, it also builds and verifies
    the new data, and stages it next to the old data on every member's host.

    No member's data is changed until you give the second confirmation by typing the cluster name. If you decline it,
    the hosts stay fenced until you resume or roll back the run. With --yes, the run stops at this point with exit code
    4 if the second survey predicts a worse result than the plan did. The old data is kept until you run `requorum
    cleanup`.

    The command exits with 4 if any member responds and has a leader, unless a host needs a repair that an option
    asks for. To recover such a cluster anyway, stop it first
    with `requorum fence`. Run `requorum plan` to preview every step. To go back to a backup on purpose, use
    `requorum restore FILE`.
    """
    from requorum.operations import hosts

    for_one_cluster = choices.snapshots or choices.source or choices.seen_revision
    if plan_path is not None and (for_one_cluster or choices.powered_off or choices.without):
        raise UsageError(
            "--plan cannot be combined with --snapshot, --source, --powered-off, --without or --seen-revision"
        )
    if plan_path is not None and choices.drop_leased_keys:
        raise UsageError(
            "--plan cannot be combined with --drop-leased-keys, because the plan records that choice",
            hint="run `requorum plan --drop-leased-keys --save FILE` to make a new plan",
        )
    if where.cluster == hosts.ALL and for_one_cluster:
        raise UsageError(
            "--cluster all cannot be combined with --source, --snapshot or --seen-revision, which apply to a "
            "single cluster"
        )
    if choices.has_repairs and (plan_path is not None or where.cluster == hosts.ALL):
        raise UsageError(
            "--renew-certificates, --change-address and --repair-files cannot be combined with --plan or --cluster all"
        )
    with contextlib.ExitStack() as stack:
        look: Look | None = click.get_current_context().obj  # the guide passes its latest one
        earlier, clusters = None, []
        if look and (surveyed := look.connected.access_for(choices)):
            earlier, clusters = look.judged, [surveyed]
        elif not plan_path:
            clusters = stack.enter_context(hosts.open_clusters(where, choices.powered_off))
        for access in clusters[:1]:
            access.connections.start_logins(exclude=choices.powered_off)  # connect while the remaining modules load
        from requorum.cli.render import recovery as render_run
        from requorum.cli.terminal import console as terminal_console
        from requorum.cli.terminal import shown
        from requorum.operations import multi_cluster, plan
        from requorum.operations import recover as operation

        operator = cli_confirm.make_operator(yes, confirm, output, explain=explain)
        if plan_path is not None:
            return render_run.report_recovery(operation.recover_saved(plan.load(plan_path), where, operator), output)
        if where.cluster == hosts.ALL:
            reports = multi_cluster.recover_clusters(clusters, operator, choices, where.tell)
            code = max([render_run.report_recovery(recovery, output) for recovery in reports])
            _suggest_backups(clusters[0], output)
            return code
        (access,) = clusters
        recovery = operation.recover_as_chosen(access, operator, choices, earlier)
        code = render_run.report_recovery(recovery, output)
        for fenced in recovery.left_fenced if not (yes or shown.is_guided()) else ():  # the guide makes its own offer
            # The reason can be long, and an earlier warning has given it.
            if click.confirm("\n" + terminal_console.printable(f"Replace {fenced.member} now?"), err=True):
                from requorum.operations import replace  # it loads all of `check`

                off = replace.still_powered_off(access, recovery)
                replaced = replace.replace(access, fenced.member, operator, powered_off=off)
                code = render_run.report_recovery(replaced, output) or code
        _suggest_backups(access, output)
    return code


def _suggest_backups(access: ClusterAccess, output: str) -> None:
    from requorum.cli.terminal import console, shown
    from requorum.plans.guidance import next_step

    step = next_step.after_recovery(access.inventory, access.where.stores)
    if step and not (options.is_machine_readable(output) or shown.is_guided()):  # the guide ends with it
        console.print_lines(f"next: {step.command}")


@click.command()
@options.run
@options.cluster_selection
@options.stores
@options.without(
    "Finish the run without this host. You can replace its member later. Refused if the host's etcd ports "
    "still respond, or if the remaining members are not a majority."
)
@click.option(
    "--take-over",
    is_flag=True,
    help="Take over the run's lock. Use this only if you are sure that the process holding it has exited.",
)
@click.option("--runbook", is_flag=True, help="Print the remaining steps as shell commands instead of running them.")
@cli_confirm.options
@options.output("name")
def resume(
    run: str,
    where: HostSelection,
    without: tuple[str, ...],
    take_over: bool,
    runbook: bool,
    yes: bool,
    confirm: str,
    output: str,
) -> int:
    """Continue the interrupted run RUN from its journal.

    To continue a run that was started on another machine, pass -i or --hosts. The plan and journal are then read from
    the hosts, provided that a majority of them have the same plan.
    """
    from requorum.cli.render import power as render_power
    from requorum.cli.render import recovery as render_recovery
    from requorum.cli.terminal import console
    from requorum.deployments.run_names import SHUTDOWN, STARTUP
    from requorum.features.power.commands import shutdown, startup
    from requorum.operations import recover as operation

    if runbook:
        console.print_lines(*operation.remaining_runbook(run, where))
        return 0
    operator = cli_confirm.make_operator(yes, confirm, output)
    if run.endswith(SHUTDOWN):
        report = shutdown.resume(run, where, operator, take_over=take_over, without=without)
        return render_power.report_shutdown([report], output, options.selection_args(where))
    if run.endswith(STARTUP):
        return render_power.report_startup(
            startup.start_up_after(run, where, operator, take_over=take_over, without=without), output
        )
    return render_recovery.report_recovery(
        operation.resume(run, where, operator, take_over=take_over, without=without), output
    )
