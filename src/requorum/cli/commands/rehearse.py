"""``requorum rehearse``: the disaster on this machine, with real etcd processes and an audit of every write."""

from __future__ import annotations

import random
import signal
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING

import click

from requorum.cli import options
from requorum.errors import RequorumError, UsageError

if TYPE_CHECKING:
    from rich.status import Status

    from requorum.rehearsal import scenarios
    from requorum.rehearsal.rehearse import Result


@click.command()
@click.option("--scenario", "names", multiple=True, metavar="NAME", help="Play this scenario. Can be repeated.")
@click.option("--all", "every", is_flag=True, help="Play every scenario.")
@click.option("--list", "only_list", is_flag=True, help="List the scenarios and what each breaks.")
@click.option("--members", type=click.Choice(["1", "3"]), default="3", show_default=True, help="Size of the cluster.")
@click.option("--seed", type=int, default=None, help="Repeat the load and damage of an earlier rehearsal.")
@click.option("--keep", is_flag=True, help="Keep the folders, to look at what is left.")
@options.etcd_dir
@click.option("--download-etcd", is_flag=True, help="If this machine has no etcd, download one into your cache.")
@options.output()
def rehearse(
    names: tuple[str, ...],
    every: bool,
    only_list: bool,
    members: str,
    seed: int | None,
    keep: bool,
    etcd_dir: Path | None,
    download_etcd: bool,
    output: str,
) -> None:
    """Load a real etcd cluster on loopback, kill it, wreck it, recover it, and audit every acknowledged write.

    Exits with 1 if more was lost than predicted, or anything else is wrong.
    """
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console
    from requorum.etcd import binaries
    from requorum.hosts.system import capabilities
    from requorum.rehearsal import local_etcd, scenarios
    from requorum.rehearsal.rehearse import rehearse as play

    if only_list:
        made = render.table("scenario", "what is broken")
        for scenario in scenarios.SCENARIOS:
            made.add_row(scenario.name, scenario.about)
        console.console().print(made)
        return
    capabilities.require_linux("a rehearsal")
    count = int(members)
    wanted = _wanted(names, every, count)
    seed = random.SystemRandom().randrange(1 << 31) if seed is None else seed
    signal.signal(signal.SIGTERM, _terminate)
    err = console.console(err=True)
    folder = etcd_dir.absolute() if etcd_dir else local_etcd.find(download=download_etcd, say=err.print)
    version = binaries.find([folder]).version
    err.print(f"etcd {version}, {count} member{'s' if count > 1 else ''}, seed {seed}")
    results = []
    for number, scenario in enumerate(wanted):
        err.print(f"{number + 1}/{len(wanted)} {scenario.name}: {scenario.about}", style="bold")
        with err.status("", spinner="dots") as status:

            def show(text: str, stays: bool, status: Status = status) -> None:
                if stays:
                    err.print(f"    {text}")
                if err.is_terminal:
                    status.update(f"  {text}")

            result = play(scenario, members=count, seed=seed, etcd_dir=folder, keep=keep, show=show)
        err.print(
            "    passed" if result.passed else f"    FAILED: {result.why}",
            style="green" if result.passed else "red",
        )
        results.append(result)
    _report(version, results, output)
    failed = [result.name for result in results if not result.passed]
    if failed:
        raise RequorumError(f"failed: {', '.join(failed)}", hint=f"again with the same load: --seed {seed} --keep")


def _wanted(names: tuple[str, ...], every: bool, members: int) -> list[scenarios.Scenario]:
    from requorum.rehearsal import scenarios

    if every:
        return [scenario for scenario in scenarios.SCENARIOS if scenario.least_members <= members]
    chosen: list[scenarios.Scenario] = []
    for name in names or (scenarios.DEFAULT,):
        some = scenarios.named(name)
        if not some:
            raise UsageError(f"there is no scenario {name!r}", hint="requorum rehearse --list shows them")
        if any(scenario.least_members > members for scenario in some):
            raise UsageError(f"{name} needs more than {members} member", hint="--members 3")
        chosen += some
    return chosen


def _terminate(_signal: int, _frame: FrameType | None) -> None:
    raise KeyboardInterrupt


def _report(version: str, results: list[Result], output: str) -> None:
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console as terminal_console

    if options.for_programs(output):
        render.data({"schema": "requorum/Rehearsal/v1", "etcd": version, "scenarios": results}, output)
        return
    made = render.table("scenario", "verdict", "source", ">acked", ">lost", ">predicted", ">down", "", gap=1)
    for result in results:
        predicted = "unknown" if result.predicted_lost_max is None else f"<= {result.predicted_lost_max}"
        made.add_row(
            result.name,
            result.verdict,
            result.source.split(" /", maxsplit=1)[0].replace(": db + own log", "'s log").replace(":", "'s"),
            str(result.acknowledged),
            str(result.lost),
            predicted,
            f"{result.down_seconds:.1f} s",
            "passed" if result.passed else "FAILED",
        )
    terminal_console.console().print(made)
