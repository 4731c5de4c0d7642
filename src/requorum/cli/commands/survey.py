"""``requorum survey``: read every member's disk and report the recovery options."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum.base.errors import UsageError
from requorum.base.messages.suggestion import Suggestion, suggest
from requorum.cli import completion, options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection
    from requorum.plans.choices import Choices
    from requorum.reports.status import Item
    from requorum.verdict.model import Verdict

_ON_THEIR_HOSTS = suggest(
    "recover", "--hosts", "A,B,C", purpose="replace A,B,C with the hosts that these data dirs came from", needs="choice"
)


@click.command()
@click.argument("dirs", nargs=-1, type=click.Path(path_type=Path))
@options.cluster_selection
@options.ignored_checks
@options.stores
@options.snapshots
@options.powered_off
@options.seen_revision
@click.option(
    "--wal-dir",
    "wal_dirs",
    multiple=True,
    type=click.Path(path_type=Path),
    help="The WAL directory, if it is separate from the data dir. Repeat the option for each data dir, in the "
    "same order as DIRS.",
)
@click.option("--from", "saved", type=click.Path(path_type=Path), help="Evaluate a survey that was saved with -o json.")
@options.verify
@options.explain
@options.output("name")
@options.as_choices
def survey(
    dirs: tuple[Path, ...],
    where: HostSelection,
    choices: Choices,
    wal_dirs: tuple[Path, ...],
    saved: Path | None,
    verify: bool,
    explain: bool,
    output: str,
) -> None:
    """Show the state of each member's disk, the recovery options, and the writes that each option would lose.

    Pass an inventory, or data dirs copied from the hosts (DIRS). DIRS can also be backups, WAL directories,
    HOST:/PATH, `latest` or a stored backup's ID. This command changes nothing and takes no lock.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import status as render_status
    from requorum.cli.render.verdict import print_verdict
    from requorum.cli.terminal import console, current_call
    from requorum.operations import hosts
    from requorum.operations import survey as operation
    from requorum.operations.support import unused_snapshots

    snapshots, seen_revision = choices.snapshots, choices.seen_revision
    obstacle, steps = "", list[Suggestion]()
    unfinished: list[Item] = []
    if saved:
        report = operation.assess(operation.load(saved), seen_revision)
        reads = ("dirs", "snapshots", "wal_dirs", "stores", "verify", "powered_off", "inventory_path", "hosts")
        options.report_unused(where, "--from reads only the saved survey", *reads)
        dirs = snapshots = wal_dirs = ()
        if report.verdict.start:
            steps.append(_ON_THEIR_HOSTS)
    elif dirs:
        _refuse_unused_inventory(where, (*dirs, *wal_dirs), snapshots)
        binaries = hosts.find_binaries(where.etcd_dir, None) if where.etcd_dir else None
        report = operation.assess(
            operation.survey_dirs(dirs, snapshots, wal_dirs, in_full=verify, programs=binaries, where=where),
            seen_revision,
        )
        options.report_unused(where, "no host is surveyed", "powered_off")
        steps = _steps_for_dirs(report.verdict, dirs, wal_dirs, where, choices)
    else:
        from requorum.operations import plan  # these load every step, which a survey of data dirs does not need
        from requorum.operations.support.blockers import Blockers
        from requorum.plans.guidance import next_step
        from requorum.plans.guidance.actions import Answers

        snapshots, wal_dirs = (*snapshots, *map(str, wal_dirs)), ()  # each member's configuration names its own WAL
        choices = replace(choices, snapshots=snapshots)
        with hosts.open_cluster(where, choices.powered_off) as access:
            report = operation.assess_hosts(access, choices, in_full=verify)
            blockers = Blockers(access, report, options.selection_args(where))
            unfinished = [item for item in blockers.items() if item.kind == "unfinished-run"]
            now = blockers.situation(Answers(choices=choices))
        completion.save(report.survey, report.verdict)
        step = next_step.next_action(now).command
        obstacle = "" if unfinished else plan.find_obstacle(access, report, choices)
        steps.append(step.blocked() if obstacle else step)
    report = replace(report, next=current_call.complete(steps))
    if options.is_machine_readable(output):
        for item in unfinished:
            console.console(err=True).print(f"unfinished: {render_status.describe_unfinished(item)}")
        render.print_data(report, output, [source.id for source in report.verdict.sources])
    else:
        wide = output == "wide"
        print_verdict(
            report.survey,
            report.verdict,
            wide=wide,
            explain=explain or wide,
            following=report.next[0].line if report.next else "",
            needs=obstacle,
            unfinished=unfinished,
            one_screen=True,
            offer_verify=True,
        )
    named = [*snapshots, *map(str, (*dirs, *wal_dirs))]
    source = unused_snapshots.recommended_source(report.verdict)
    for note in unused_snapshots.notes(named, report.survey, report.verdict, source):
        where.tell(note)


def _refuse_unused_inventory(where: HostSelection, dirs: tuple[Path, ...], snapshots: tuple[str, ...]) -> None:
    """Raise UsageError if hosts were named along with data dirs, and no input needs those hosts."""
    from requorum.operations.support import inputs

    names = [*map(str, dirs), *snapshots]
    needs_hosts = where.stores or any(inputs.is_remote(name) or inputs.is_backup_name(name) for name in names)
    names_hosts = where.names_members or (where.inventory_path and where.typed)
    if names_hosts and not needs_hosts:
        hint = "omit `-i` and `--hosts`, or add the files to the cluster's survey with `--snapshot PATH`"
        if snapshots:
            hint = "if the shell expanded a pattern, quote it: `--snapshot 'DIR/*'`"
        raise UsageError("pass either data dirs or an inventory, not both", hint=hint)


def _steps_for_dirs(
    verdict: Verdict, dirs: tuple[Path, ...], wal_dirs: tuple[Path, ...], where: HostSelection, choices: Choices
) -> list[Suggestion]:
    """Return the command to run after a survey of copied data dirs, if there is one."""
    from requorum.deployments.distributions import detect

    distribution = detect.identify_copy(dirs)
    if verdict.kind == "rebuild" or (distribution and verdict.start):
        args = [*map(str, dirs), *options.selection_args(where)]
        args += options.source_args(snapshots=choices.snapshots, seen_revision=choices.seen_revision)
        args += options.source_args(stores=where.stores)
        if distribution:
            args += ["--for", distribution]
        for path in wal_dirs:
            args += ["--wal-dir", str(path)]
        return [suggest("rebuild", *args, "-o", "rebuilt.db")]
    return [_ON_THEIR_HOSTS] if verdict.start else []
