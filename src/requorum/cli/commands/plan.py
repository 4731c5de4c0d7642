"""``requorum plan``: print the steps of a recovery as a runbook."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum.base.user_input import output_files
from requorum.cli import completion, options, repair_options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection
    from requorum.plans.choices import Choices


@click.command()
@options.cluster_selection
@options.ignored_checks
@options.stores
@options.snapshots
@options.source
@options.powered_off
@options.without()
@options.seen_revision
@options.drop_leased_keys
@repair_options.renew_certificates
@repair_options.change_address
@repair_options.repair_files
@click.option(
    "--save",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Also save the plan to this file, for `requorum recover --plan FILE`. The file must not exist yet.",
)
@options.output()
@options.as_choices
def plan(
    where: HostSelection,
    choices: Choices,
    save: Path | None,
    output: str,
) -> None:
    """Print every step of a recovery, with its exact commands. Changes nothing on the hosts.

    The command reads every db and WAL in full and chooses how to recover, as `requorum recover` does. It exits with 4
    if any member responds and has a leader, unless a host needs a repair that an option asks for.
    """
    from requorum.base.messages.suggestion import suggest
    from requorum.cli.render import common as render
    from requorum.cli.render import recovery as render_recovery
    from requorum.cli.terminal import console
    from requorum.operations import hosts
    from requorum.operations import plan as operation

    if save is not None:
        output_files.require_new_file(save)  # fail early, because the survey can take minutes
    with hosts.open_cluster(where, choices.powered_off) as access:
        planned = operation.plan_as_chosen(access, choices)
        planned = planned if options.is_machine_readable(output) else operation.with_kept(access, planned)
    completion.save(planned.survey, planned.verdict)
    if save is not None:
        operation.save(planned.plan, save)
    args = ("--plan", str(save)) if save else choices.args
    lossless = planned.plan.loss_at_most == 0 and not planned.plan.unproven
    step = suggest("recover", *args, purpose="perform this recovery", lossless=lossless)
    if options.is_machine_readable(output):
        render.print_plan_data(planned.plan, output, step)
    else:
        render_recovery.print_plan(planned, wide=output == "wide", commands=True)
        console.print_lines("", f"run `{step.command}` to {step.purpose}")
    for note in planned.notes:
        where.tell(note)
