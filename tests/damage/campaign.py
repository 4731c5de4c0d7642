"""Damage random etcd clusters, and check requorum's claims against the writes that clients saw acknowledged.

The campaign runs until the time limit or until it is interrupted, then prints a JSON report to standard output.

Each case has a seed of the form CLUSTER.NUMBER. CLUSTER determines the cluster and its workload. NUMBER determines the
damage and the "pasts": interventions made before requorum runs, such as a manual restore. A real cluster is not
reproducible byte for byte, so the disks of failed cases are kept.

With --faults --lab, a case is a sequence of runs on lab hosts. With --faults --stores, it is an outage with backups.
With --field, it is an outage on lab hosts, in containers or in a StatefulSet, with a random layout. With --archive
--histories, it is a series of backups, restores and disasters. The seed of these is a single number.
See docs/development/campaigns.md.
"""

import contextlib
import itertools
import math
import multiprocessing
import os
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from functools import partial
from multiprocessing.connection import Connection, wait
from multiprocessing.context import ForkProcess
from pathlib import Path
from random import Random

import click
import msgspec

from lab.field.faults import FAULTS
from lab.field.installers import LAYOUTS
from lab.lab import Lab
from lab.programs import LabError
from lab.tools import etcds
from requorum.features.rehearsal import damage
from tests import forked
from tests.damage import archives, cases, draw, faults, outages, trial
from tests.damage.faults import Faults
from tests.damage.histories import cases as histories
from tests.damage.sequences.draw import COMMANDS, FailureTarget, possible_steps
from tests.damage.sequences.labs import SequenceLab
from tests.damage.sequences.report import Sequences
from tests.damage.tally import Tally
from tests.features.salvage.campaign import stores
from tests.features.salvage.campaign.trial import Salvages, run_store
from tests.field import cases as field_cases
from tests.field import platforms
from tests.field.events import ATTEMPTS, LOST_HOSTS
from tests.field.outage import CHART_KINDS, INTACT, KINDS, PROJECT_KINDS
from tests.field.report import FieldReport
from tests.field.worker import run_cases, unclaimed

CASES_PER_CLUSTER = 40
CASES_PER_LARGE_CLUSTER = 8
"""The limit for clusters with several 64 MB WAL files, whose cases take much longer."""
MAX_META_BITS = 1 << 14
"""An upper bound on the number of bits in the meta bucket of a test cluster."""


@dataclass
class Campaign(Tally):
    """The report of a damage campaign.

    - ``lies``: false claims
    - ``recoverable_writes_lost``: acknowledged writes that a usable base and an unbroken run of entries held, but the
      recovery dropped; ``recoverable_lost`` lists the cases
    - ``excused_writes``: other surviving writes that were dropped, by reason; ``excused`` lists the cases
    - ``sources``: the kinds of source whose results were counted
    - ``needless``: cases in which requorum refused, or called the loss unproven, although a careful expert would not
      have
    - ``unknowable``: cases that lost writes of which no disk has any trace
    - ``overstated``: cases in which a possible loss was reported, but nothing was lost
    - ``dead_ends``: failures to roll back, or to rebuild from a source that an undecided verdict offered
    - ``missed``: cases skipped because the chosen damage did not apply
    """

    schema: str = "requorum/Campaign/v2"
    claims: int = 0
    recovered: int = 0
    refused: int = 0
    false_claims: int = 0
    recoverable_writes_lost: int = 0
    excused_writes: Counter[str] = field(default_factory=Counter)
    needless_refusals: int = 0
    majority_untouched: int = 0
    needless_with_majority: int = 0
    originals_changed: int = 0
    unknowable: int = 0
    overstated: int = 0
    dead_ends: list[dict[str, str]] = field(default_factory=list)
    errors: int = 0
    modes: Counter[str] = field(default_factory=Counter)
    pasts: Counter[str] = field(default_factory=Counter)
    damage: Counter[str] = field(default_factory=Counter)
    backups: Counter[str] = field(default_factory=Counter)
    sources: Counter[str] = field(default_factory=Counter)
    members: Counter[str] = field(default_factory=Counter)
    versions: Counter[str] = field(default_factory=Counter)
    false_by_past: Counter[str] = field(default_factory=Counter)
    needless_by_past: Counter[str] = field(default_factory=Counter)
    lies: list[dict[str, str]] = field(default_factory=list)
    recoverable_lost: list[dict[str, str]] = field(default_factory=list)
    excused: list[dict[str, str]] = field(default_factory=list)
    needless: list[dict[str, str]] = field(default_factory=list)
    changed: list[dict[str, str]] = field(default_factory=list)
    failures: list[dict[str, str]] = field(default_factory=list)

    @property
    def failed(self) -> bool:
        """Whether any case had a false claim, a lost recoverable write, modified original data or an error."""
        return bool(self.false_claims or self.recoverable_writes_lost or self.originals_changed or self.errors)

    @property
    def summary(self) -> str:
        """A one-line summary."""
        return (
            f"{self.cases} cases, {self.false_claims} false, {self.recoverable_writes_lost} recoverable writes lost, "
            f"{self.needless_refusals} needless"
        )

    @property
    def found(self) -> list[str]:
        """A printable description of each finding, including needless refusals and dead ends."""
        return [
            *(
                f"FALSE {false_claim['seed']} {false_claim['case']}\n"
                f"      {false_claim['kind']}: {false_claim['claim']}\n      {false_claim['evidence']}"
                for false_claim in self.lies
            ),
            *(f"LOST {finding['seed']} {finding['case']}\n      {finding['why']}" for finding in self.recoverable_lost),
            *(f"NEEDLESS {finding['seed']} {finding['case']}\n      {finding['why']}" for finding in self.needless),
            *(f"DEAD END {finding['seed']} {finding['case']}\n      {finding['why']}" for finding in self.dead_ends),
            *(f"FAILED {finding}" for finding in (*self.changed, *self.failures)),
        ]


def run_case(
    killed: cases.Killed,
    seed: str,
    work: Path,
    only: tuple[str, ...],
    modes: tuple[str, ...],
    meta_bit: int | None = None,
) -> Campaign:
    """Run one case and return its report."""
    report, rng = Campaign(), Random(seed)
    drawn = draw.random_case(killed.names, rng, only, meta_bit, [*killed.backups])
    if modes and drawn.mode not in modes:
        report.missed = 1
        return report
    started = time.monotonic()
    try:
        outcome = trial.run_case(killed, drawn, rng, work)
    except damage.NotApplicable:
        report.missed = 1
        return report
    except Exception as err:
        report.cases = report.errors = 1
        report.failures.append({"seed": seed, "case": drawn.text(), "why": f"{type(err).__name__}: {err}"})
        return report
    kinds = [*drawn.pasts, *(name for names in drawn.damage.values() for name in names)] or ["a power cut"]
    report.cases, report.claims = 1, outcome.claims
    report.recovered, report.refused = int(outcome.recovered), int(not outcome.recovered)
    report.majority_untouched = int(outcome.majority_untouched)
    report.unknowable, report.overstated = (
        int(outcome.unknowable),
        int(bool(outcome.overstated) and outcome.majority_untouched),
    )
    report.modes[drawn.mode] += 1
    report.members[str(len(killed.voters)) + (" and a learner" if killed.learners else "")] += 1
    report.versions[killed.etcd_dir.name.split("-")[1]] += 1
    report.pasts.update(drawn.pasts or ["none"])
    report.damage.update(name for names in drawn.damage.values() for name in names)
    case_info = {"seed": seed, "case": drawn.text() + (f" ({'; '.join(outcome.notes)})" if outcome.notes else "")}
    report.backups.update(trait for part in (drawn.backups, *drawn.backups.files) for trait in part.traits)
    report.sources.update([outcome.source_kind] if outcome.source_kind else [])
    report.recoverable_writes_lost = outcome.dropped
    if outcome.dropped:
        report.recoverable_lost.append(
            {**case_info, "why": outcome.dropped_why, "verdict": "; ".join(outcome.verdicts)}
        )
    report.excused_writes.update(outcome.excused)
    report.excused += [{**case_info, "why": f"{reason}: {count}"} for reason, count in outcome.excused.items()]
    if outcome.lies:
        report.false_claims = 1
        report.false_by_past.update(kinds)
        report.lies += [
            {
                **case_info,
                "kind": false_claim.kind,
                "claim": false_claim.claim,
                "evidence": false_claim.evidence,
                "verdict": "; ".join(outcome.verdicts),
            }
            for false_claim in outcome.lies
        ]
    if outcome.needless:
        report.needless_refusals = 1
        report.needless_with_majority = int(outcome.majority_untouched)
        report.needless_by_past.update(kinds)
        report.needless.append({**case_info, "why": outcome.needless[0], "verdict": "; ".join(outcome.verdicts)})
    report.dead_ends += [{**case_info, "why": reason} for reason in outcome.dead_ends]
    if outcome.changed:
        report.originals_changed = 1
        report.changed.append({**case_info, "members": ", ".join(outcome.changed)})
    report.seconds = time.monotonic() - started
    return report


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerOptions:
    """The options for one worker process.

    The worker uses the seeds ``first``, ``first + step`` and so on, until the monotonic clock reaches ``end``.
    """

    first: int
    step: int
    end: float
    number: str
    versions: tuple[str, ...]
    pasts: tuple[str, ...]
    modes: tuple[str, ...]
    keep: bool
    meta_bits: bool
    faults: bool
    """Whether to inject faults during a recovery (:mod:`tests.damage.faults`) instead of drawing pasts and damage."""
    aim: FailureTarget | None = None
    """If set, the worker runs sequences on a lab (:mod:`tests.damage.sequences`)."""
    last: int | None = None
    """The seed of the last sequence, outage or history to run."""


def run_worker(options: WorkerOptions, pipe: Connection) -> None:
    """Create clusters and run their cases until the time limit, sending each report to the parent process."""
    forked.load_modules()
    number = options.first
    while options.number or time.monotonic() < options.end:
        root = Path(tempfile.mkdtemp(prefix="requorum-campaign-"))
        kept = False
        try:
            make = draw.meta_bit_cluster if options.meta_bits else draw.random_cluster
            make = faults.killed_cluster if options.faults else make
            killed = make(str(number), root / "cluster", options.versions)
            large = any(len([*member.data_dir.glob("member/wal/*.wal")]) > 1 for member in killed.members)
            max_cases = CASES_PER_LARGE_CLUSTER if large else CASES_PER_CLUSTER
            max_cases = MAX_META_BITS if options.meta_bits else max_cases
            for case_number in [int(options.number)] if options.number else range(max_cases):
                if not options.number and time.monotonic() > options.end:
                    break
                directory = root / f"case-{case_number}"
                bit = case_number if options.meta_bits else None
                report = (
                    faults.run_case(killed, f"{number}.{case_number}", directory)
                    if options.faults
                    else run_case(killed, f"{number}.{case_number}", directory, options.pasts, options.modes, bit)
                )
                if bit is not None and report.missed:
                    break  # that was the last bit
                pipe.send(report)
                for line in report.found:
                    print(line + (f" (kept in {directory})" if options.keep else ""), file=sys.stderr, flush=True)
                if options.keep and (report.found or options.number):
                    kept = True
                else:
                    trial.clean_up(directory)
        except KeyboardInterrupt:
            break
        except Exception as err:  # a setup failure is not a finding, so try the next cluster
            print(f"could not create cluster {number}: {type(err).__name__}: {err}", file=sys.stderr, flush=True)
        finally:
            if not kept:
                shutil.rmtree(root, ignore_errors=True)
        if options.number:
            break
        number += options.step
    pipe.close()


def run_series_worker(run_series: Callable[..., Generator], options: WorkerOptions, pipe: Connection) -> None:
    """Run the cases of one store or cluster after another until the time limit, sending each report to the parent."""
    with pipe, contextlib.suppress(KeyboardInterrupt):
        for seed in [options.first] if options.number else itertools.count(options.first, options.step):
            with contextlib.closing(run_series(seed, options.number, options.versions, keep=options.keep)) as reports:
                for report in reports:
                    pipe.send(report)
                    if time.monotonic() > options.end:
                        return


def run_lab_worker(options: WorkerOptions, pipe: Connection) -> None:
    """Run sequences on a dedicated lab until the time limit, sending each report to the parent process."""
    assert options.aim is not None
    etcd_dir = str(etcds.directory_for(options.versions[0])) if len(options.versions) == 1 else ""
    stage = SequenceLab(name=f"campaign-{os.getpid()}", aim=options.aim, etcd_dir=etcd_dir)
    replayed = options.step == 1 and options.last == options.first
    try:
        for seed in itertools.count(options.first, options.step):
            if time.monotonic() > options.end or (options.last is not None and seed > options.last):
                break
            root = Path(tempfile.mkdtemp(prefix=f"requorum-sequence-{seed}-"))
            try:
                report = stage.play(str(seed), root / "operator")
            except LabError as err:
                report = Sequences(errors=1)
                print(f"no lab for sequence {seed}: {err}", file=sys.stderr, flush=True)
            pipe.send(report)
            print(*report.found, f"seed {seed}: {report.summary}", sep="\n", file=sys.stderr, flush=True)
            if options.keep and (report.found or replayed):
                print(f"kept in {root}", file=sys.stderr, flush=True)
            else:
                shutil.rmtree(root)
            if not report.cases:
                break
    except KeyboardInterrupt:
        pass
    finally:
        for signum in (signal.SIGTERM, signal.SIGINT):  # a second signal must not interrupt the teardown
            signal.signal(signum, signal.SIG_IGN)
        stage.close()
        pipe.close()


def run_outage_worker(options: WorkerOptions, pipe: Connection) -> None:
    """Run outages with backups until the time limit, sending each report to the parent process."""
    with pipe, contextlib.suppress(KeyboardInterrupt), outages.object_store() as s3:
        for seed in itertools.count(options.first, options.step):
            if time.monotonic() > options.end or (options.last is not None and seed > options.last):
                break
            root = Path(tempfile.mkdtemp(prefix=f"requorum-campaign-{seed}-"))
            report = outages.run_case(str(seed), root, options.versions, s3)
            pipe.send(report)
            for line in report.found:
                print(line + (f" (kept in {root})" if options.keep else ""), file=sys.stderr, flush=True)
            if not (options.keep and report.found):
                shutil.rmtree(root)


def run_history_worker(options: WorkerOptions, pipe: Connection) -> None:
    """Run histories of an archive until the time limit, sending each report to the parent process."""
    with pipe, contextlib.suppress(KeyboardInterrupt):
        forked.load_modules()
        for seed in itertools.count(options.first, options.step):
            if time.monotonic() > options.end or (options.last is not None and seed > options.last):
                break
            root, kept = Path(tempfile.mkdtemp(prefix=f"requorum-campaign-{seed}-")), False
            try:
                report, text = histories.run_case(seed, root, options.versions)
                kept = options.keep and report.failed
            finally:
                if not kept:
                    shutil.rmtree(root, ignore_errors=True)
            print(text + (f"    kept in {root}" if kept else ""), file=sys.stderr, flush=True)
            pipe.send(report)


def run_field_worker(
    selected: Iterator[field_cases.Case | field_cases.TenantCase],
    labs: dict[str, Lab],
    options: WorkerOptions,
    pipe: Connection,
) -> None:
    """Run one worker's share of the field campaign."""
    run_cases(selected, labs, options.end, options.keep, pipe)


def parse_platforms(
    text: str, layouts: tuple[str, ...], running: tuple[str, ...], kind: str, fault: str, event: str
) -> list[str]:
    """Validate ``--platform``, and return those of its platforms that can have the damage, host fault and event."""
    names = (text or platforms.HOSTS).split(",")
    if unknown := [name for name in names if name not in platforms.WEIGHTS]:
        raise click.UsageError(f"unknown platform {unknown[0]!r}; use {', '.join(platforms.WEIGHTS)}")
    if layouts and names != [platforms.HOSTS]:
        raise click.UsageError("--layout needs --platform hosts")
    if running and names == [platforms.HOSTS]:
        raise click.UsageError("--use-lab needs --platform containers or statefulsets")
    if not (fitting := field_cases.fitting_platforms(names, kind, fault, event)):
        raise click.UsageError(
            f"this --damage, --host-fault, --lost-host or --attempt cannot be used with --platform {','.join(names)}"
        )
    return fitting


def parse_lab_options(lab: bool, with_faults: bool, pods: bool, command: str, step: str) -> FailureTarget | None:
    """Validate the lab options and return the failure target that they select, or None without ``--lab``."""
    if not lab:
        if pods or command or step:
            raise click.UsageError("--kubeadm, --command and --step need --lab")
        return None
    if not with_faults:
        raise click.UsageError("--lab needs --faults")
    if step and not command:
        raise click.UsageError("--step needs --command")
    if step and step not in (steps := possible_steps(command, pods)):
        raise click.UsageError(f"the steps of {command} are: {', '.join(steps)}")
    return FailureTarget(command=command, step=step, pods=pods)


@click.command(help=__doc__)
@click.option(
    "--minutes",
    type=float,
    help="Time limit (default: 10, or none for --field or --histories with --cases or --layout).",
)
@click.option("--cases", "max_cases", type=int, default=0, help="Stop after this many cases.")
@click.option("--seed", default="", help="First seed (default: random). CLUSTER.NUMBER runs a single case.")
@click.option("--jobs", type=int, default=1, show_default=True, help="Number of clusters to test in parallel.")
@click.option("--past", "pasts", multiple=True, help="Use only this past (see tests/damage/pasts.py). Repeatable.")
@click.option(
    "--mode",
    "modes",
    multiple=True,
    help="Run only cases of this mode: words (test the verdict on copies), full (recover in place), "
    "living (diagnose running members) or halfway (kill a recovery, then resume or roll back). Repeatable.",
)
@click.option("--meta-bits", is_flag=True, help="Flip each bit of the meta bucket's values, on one of three members.")
@click.option("--salvage", is_flag=True, help="Salvage damaged dbs instead of recovering clusters.")
@click.option("--archive", is_flag=True, help="Recover from WAL archives with holes and abandoned timelines.")
@click.option("--histories", "with_histories", is_flag=True, help="With --archive, run series of disasters by CLI.")
@click.option("--field", "in_field", is_flag=True, help="Follow on-call on lab hosts with random layouts. Needs root.")
@click.option(
    "--platform",
    default="",
    metavar="A,B",
    help="With --field, draw from these: hosts (default), containers, statefulsets.",
)
@click.option(
    "--use-lab",
    "running",
    multiple=True,
    metavar="NAME",
    help="With --platform, run containers or StatefulSets on this running lab. Repeatable.",
)
@click.option(
    "--layout",
    "layouts",
    type=click.Choice([*LAYOUTS, "all"]),
    multiple=True,
    help="With --field, use this installer's layout. Repeatable.",
)
@click.option(
    "--damage",
    "damage_kind",
    type=click.Choice([*KINDS, *PROJECT_KINDS, *CHART_KINDS, INTACT]),
    help="With --field, cause only this damage.",
)
@click.option(
    "--host-fault", type=click.Choice([*FAULTS, field_cases.NO_FAULT]), help="With --field, cause only this host fault."
)
@click.option(
    "--lost-host", type=click.Choice([*LOST_HOSTS, field_cases.NO_EVENT]), help="With --field, lose hosts in this way."
)
@click.option(
    "--attempt",
    type=click.Choice([*ATTEMPTS, field_cases.NO_EVENT]),
    help="With --field, let the operator try this before on-call.",
)
@click.option("--members", type=click.Choice(["1", "3"]), help="With --field, use only clusters of this size.")
@click.option("--faults", "with_faults", is_flag=True, help="Inject host, disk and connection failures during runs.")
@click.option("--lab", is_flag=True, help="With --faults, test sequences of runs on lab hosts, with operator mistakes.")
@click.option("--stores", "with_stores", is_flag=True, help="With --faults, withhold keys and stores, also in fleets.")
@click.option("--kubeadm", is_flag=True, help="With --lab, use static pods instead of systemd units.")
@click.option(
    "--command", type=click.Choice(COMMANDS), help="With --lab, make a host fail during this command in every sequence."
)
@click.option("--step", default="", help="With --command, make the host fail at this step.")
@click.option("--keep/--no-keep", default=True, help="Keep the files of cases with findings (default: keep).")
@click.option("--etcd", "versions", multiple=True, help="etcd version (default: all tested versions). Repeatable.")
@click.option(
    "--save",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Also write the report to this file after each case.",
)
@click.option("-o", "--output", type=click.Choice(["json"]), default="json", help="Output format.")
def main(
    minutes: float | None,
    max_cases: int,
    seed: str,
    jobs: int,
    pasts: tuple[str, ...],
    modes: tuple[str, ...],
    meta_bits: bool,
    salvage: bool,
    archive: bool,
    with_histories: bool,
    in_field: bool,
    platform: str,
    running: tuple[str, ...],
    layouts: tuple[str, ...],
    damage_kind: str | None,
    host_fault: str | None,
    lost_host: str | None,
    attempt: str | None,
    members: str | None,
    with_faults: bool,
    lab: bool,
    with_stores: bool,
    kubeadm: bool,
    command: str | None,
    step: str,
    keep: bool,
    versions: tuple[str, ...],
    save: Path | None,
    output: str,
) -> None:
    """Run the campaign in worker processes and print the combined report."""
    del output
    if (salvage or archive) and (with_faults or meta_bits or pasts or modes or (salvage and archive)):
        raise click.UsageError(
            "--salvage and --archive cannot be used with each other, --faults, --meta-bits, --past or --mode"
        )
    if with_histories and not (archive and (seed or "0").isdecimal()):
        raise click.UsageError("--histories needs --archive, and its --seed must be a whole number")
    if with_stores and (lab or not with_faults):
        raise click.UsageError("--stores needs --faults, and cannot be used with --lab")
    if in_field and (salvage or archive or with_faults or meta_bits or pasts or modes):
        raise click.UsageError(
            "--field cannot be used with --salvage, --archive, --faults, --meta-bits, --past or --mode"
        )
    if in_field and (max_cases < 0 or not (seed or "0").isdecimal()):
        raise click.UsageError("with --field, --seed and --cases must be whole numbers")
    if in_field and os.geteuid() != 0:
        raise click.UsageError("--field needs root, to make lab hosts")
    if (platform or running or layouts or damage_kind or host_fault) and not in_field:
        raise click.UsageError("--platform, --use-lab, --layout, --damage and --host-fault need --field")
    if (lost_host or attempt or members) and not in_field:
        raise click.UsageError("--lost-host, --attempt and --members need --field")
    if (host_fault in FAULTS) + (lost_host in LOST_HOSTS) + (attempt in ATTEMPTS) > 1:
        raise click.UsageError("a case can have only one of --host-fault, --lost-host and --attempt")
    event = field_cases.forced_event(lost_host or "", attempt or "")
    if not field_cases.is_possible(damage_kind or "", host_fault or "", event):
        raise click.UsageError(f"--damage {damage_kind} cannot be used with --host-fault {host_fault}")
    drawn_from = parse_platforms(platform, layouts, running, damage_kind or "", host_fault or "", event)
    if minutes is None:
        minutes = math.inf if (in_field or with_histories) and (max_cases or layouts) else 10
    aim = parse_lab_options(lab, with_faults, kubeadm, command or "", step)
    for signum in (signal.SIGTERM, signal.SIGINT):  # child processes would inherit an ignored signal
        signal.signal(signum, signal.default_int_handler)  # an interrupted campaign still prints its report
    started = time.monotonic()
    report = Salvages() if salvage else Sequences() if aim else Faults() if with_faults else Campaign()
    report = outages.Outages() if with_stores else archives.Archives() if archive else report
    report = histories.Histories() if with_histories else report
    first, _, number = seed.partition(".")
    first_seed = int(first) if first else Random().randrange(1 << 30)
    chosen = versions or (stores.VERSIONS if salvage else etcds.VERSIONS)
    for version in versions if aim or in_field else chosen:
        etcds.directory_for(version)
    last = None
    if in_field:
        select = partial(
            field_cases.select,
            *(first_seed, max_cases, layouts, versions, damage_kind or "", host_fault or "", drawn_from),
            lost_host=lost_host or "",
            attempt=attempt or "",
            members=int(members or 0),
        )
        if not any(select()):
            raise click.UsageError("no layout fits these options without a loss of writes")
        selected = unclaimed(select(), multiprocessing.get_context("fork").Value("q", 0))
        try:
            labs = click.get_current_context().with_resource(platforms.shared_labs(drawn_from, running, *versions[:1]))
        except LabError as err:
            raise click.ClickException(str(err)) from err
        report, max_cases = FieldReport(), 0
    if (aim or with_stores or with_histories) and max_cases:  # these workers stop on their own, at exactly this seed
        last, max_cases = first_seed + max_cases - 1, 0
    print(f"seed {first_seed}", file=sys.stderr)
    context = multiprocessing.get_context("fork")
    workers: dict[Connection, ForkProcess] = {}
    for offset in range(1 if number else jobs):
        options = WorkerOptions(
            first=first_seed + offset,
            step=jobs,
            end=started + 60 * minutes,
            number=number,
            versions=chosen,
            pasts=pasts,
            modes=modes,
            meta_bits=meta_bits,
            keep=keep,
            faults=with_faults,
            aim=aim,
            last=last,
        )
        receiver, sender = context.Pipe(duplex=False)
        target = run_lab_worker if aim else run_worker
        if salvage or archive:
            target = partial(run_series_worker, run_store if salvage else archives.run_cluster)
        if with_histories:
            target = run_history_worker
        if in_field:
            target = partial(run_field_worker, selected, labs)
        worker = context.Process(target=run_outage_worker if with_stores else target, args=(options, sender))
        worker.start()
        sender.close()
        workers[receiver] = worker
    open_ends = [*workers]
    try:
        while open_ends and not (max_cases and report.cases >= max_cases):
            for end in wait(open_ends):
                assert isinstance(end, Connection)
                try:
                    report.add(end.recv())
                except EOFError:
                    open_ends.remove(end)
                    continue
                report.seconds = round(time.monotonic() - started, 1)
                if save:
                    save.write_bytes(msgspec.json.encode(vars(report)))
                if report.cases and report.cases % 50 == 0:
                    print(f"{report.summary}, {report.seconds / report.cases:.1f} s each", file=sys.stderr, flush=True)
    except KeyboardInterrupt:
        pass  # report the results so far
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)  # timeout(1) sends it twice
        for worker in workers.values():
            worker.join(0 if open_ends else 10)
            if worker.is_alive() and worker.pid:
                os.kill(worker.pid, signal.SIGINT)
        for worker in workers.values():
            worker.join(60)
    report.seconds = round(time.monotonic() - started, 1)
    print(report.summary, file=sys.stderr)
    print(msgspec.json.encode(vars(report)).decode())
    crashed = (in_field or with_histories) and any(worker.exitcode for worker in workers.values())
    sys.exit(1 if report.failed or crashed else 0)


if __name__ == "__main__":
    main()
