"""``requorum fleet recover`` and ``approve``."""

from dataclasses import replace
from functools import partial
from typing import Any

import click

from requorum.cli import completion
from requorum.cli import confirm as cli_confirm
from requorum.cli import options as cli_options
from requorum.cli.fleet import options


@click.command()
@options.batch("plan", "30m")
@click.option("--dry-run", is_flag=True, help="Save and list the plans, but start no cluster.")
@cli_options.snapshots
@cli_options.source
@cli_options.powered_off
@cli_options.without()
@cli_options.seen_revision
@cli_options.drop_leased_keys
@cli_confirm.options_for("The name of the fleet that --yes applies to.")
@options.engine
def recover(timeout: float, wait: float, restart: bool, dry_run: bool, yes: bool, confirm: str, **values: Any) -> int:
    """Start the clusters that lose nothing; plan the others.

    The command reads the disks, and asks once for confirmation. It then starts, in priority order, each cluster whose
    verdict is "start as is" and that is proven to lose no write. After two failures in a row, it starts no more.

    For the other clusters, it saves a plan and shows the loss. Run such a plan with `requorum fleet approve NAME`.

    A cluster with a dead host or an undecided verdict needs your decision first. Name that one cluster, and add
    --powered-off, --without, --source, --snapshot or --seen-revision. The plan is then only saved, and is kept until
    the cluster changes or you pass --restart. The same applies to --drop-leased-keys.

    After an interruption, the same command continues. --timeout never stops a recovery that has begun. Exits with the
    code of the worst cluster: 4 if it needs approval, and 7 if its run stopped partway.
    """
    from requorum.cli.fleet import output, scope
    from requorum.cli.fleet.output import print_preview
    from requorum.features.fleet.workflows import recover as workflow

    operator = replace(
        cli_confirm.make_operator(yes, confirm), ask=lambda text, name: cli_confirm.ask_any_name(text, [name], "fleet")
    )
    with scope.open_scope(values) as selected:
        report = workflow.recover(
            selected,
            operator,
            show=lambda plans: None if yes else print_preview(output.with_options(plans, selected)),
            timeout=timeout,
            wait=wait,
            restart=restart,
            dry_run=dry_run,
            choices=options.choices(values),
        )
    return output.report(report, selected, values)


@click.command()
@click.argument("cluster", shell_complete=completion.clusters)
@options.fleet_file
@click.option(
    "--digest",
    default="",
    metavar="DIGEST",
    help="Refuse unless the saved plan has this digest. Its first 12 digits are enough.",
)
@click.option("--dry-run", is_flag=True, help="Only show the saved plan. Add `-o wide` to see its exact commands.")
@cli_options.wait
@cli_confirm.options_for("The name of the cluster that --yes applies to, as listed in the fleet.")
@options.engine
def approve(cluster: str, digest: str, dry_run: bool, wait: float, yes: bool, confirm: str, **values: Any) -> int:
    """Run the plan that was saved for one cluster.

    The command shows the plan that `requorum fleet recover` saved for CLUSTER, asks once for confirmation, and records
    who approved. It then runs exactly that plan. If the disks have changed since the plan was made, it exits with 4.

    If the plan has already run, the command reports that result and the cluster's present state.

    In a script, pass --digest, so that a newer plan cannot run in place of the one that was reviewed.
    """
    from requorum.cli.fleet import output, saved_plan, scope
    from requorum.features.fleet.workflows import approve as workflow

    how = values["output"]
    show = partial(
        saved_plan.print_plan, commands=how == "wide", err=cli_options.is_machine_readable(how) or not dry_run
    )
    operator = cli_confirm.make_operator(yes, confirm)
    with scope.open_scope({**values, "names": (cluster,)}) as selected:
        report = workflow.approve(selected, operator, show=show, digest=digest, wait=wait, dry_run=dry_run)
    return output.report(report, selected, values)
