"""``./dev campaign``: random clusters, pasts and damage, until the time is up or it is interrupted; every claim judged.

A case is told by its seed, ``CLUSTER.NUMBER``: the cluster of that seed is made again (its load and what happens to it are
drawn from it), then the past and the damage of that number. Two runs of a real cluster are never the same to the byte, so
the disks of a case that failed are kept as well. The report goes to standard output.

With --faults --lab a case is a sequence of runs on lab hosts, and its seed is one number (docs/testing.md).
"""

import itertools
import multiprocessing
import os
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from dataclasses import dataclass, field
from multiprocessing.connection import Connection, wait
from multiprocessing.context import ForkProcess
from pathlib import Path
from random import Random

import click
import msgspec

from lab import etcds
from lab.programs import LabError
from requorum.rehearsal import damage
from tests.damage import cases, draw, faults, said, trial
from tests.damage.faults import Faults
from tests.damage.sequences.draw import COMMANDS, Aim, possible_steps
from tests.damage.sequences.labs import Stage
from tests.damage.sequences.report import Sequences
from tests.damage.tally import Tally

CASES_PER_CLUSTER = 40
CASES_PER_LARGE_CLUSTER = 8
"""Where logs have several files of 64 MB: each case takes many times as long."""
MOST_META_BITS = 1 << 14
"""More than any meta bucket of these clusters has."""


@dataclass
class Campaign(Tally):
    """The report. ``lies`` are claims that are false; ``needless``: a careful expert would have recovered, or would not
    have doubted; ``unknowable``: something was lost that no disk shows; ``overstated``: a loss was feared, nothing was lost;
    ``dead_ends``: a source
    that was named after an undecided verdict was refused. ``missed``: there was nothing to damage in the way that was drawn."""

    schema: str = "requorum/Campaign/v2"
    claims: int = 0
    recovered: int = 0
    refused: int = 0
    false_claims: int = 0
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
    members: Counter[str] = field(default_factory=Counter)
    versions: Counter[str] = field(default_factory=Counter)
    false_by_past: Counter[str] = field(default_factory=Counter)
    needless_by_past: Counter[str] = field(default_factory=Counter)
    lies: list[dict[str, str]] = field(default_factory=list)
    needless: list[dict[str, str]] = field(default_factory=list)
    changed: list[dict[str, str]] = field(default_factory=list)
    failures: list[dict[str, str]] = field(default_factory=list)

    @property
    def failed(self) -> bool:
        """Whether anything was found that must not be."""
        return bool(self.false_claims or self.originals_changed or self.errors)

    @property
    def summary(self) -> str:
        """In a line."""
        return f"{self.cases} cases, {self.false_claims} false, {self.needless_refusals} needless"

    @property
    def found(self) -> list[str]:
        """Each thing that must not be, or need not, in some lines."""
        return [
            *(
                f"FALSE {lie['seed']} {lie['case']}\n      {lie['kind']}: {lie['claim']}\n      {lie['evidence']}"
                for lie in self.lies
            ),
            *(f"NEEDLESS {one['seed']} {one['case']}\n      {one['why']}" for one in self.needless),
            *(f"DEAD END {one['seed']} {one['case']}\n      {one['why']}" for one in self.dead_ends),
            *(f"FAILED {one}" for one in (*self.changed, *self.failures)),
        ]


def run_case(
    killed: cases.Killed,
    seed: str,
    work: Path,
    only: tuple[str, ...],
    modes: tuple[str, ...],
    meta_bit: int | None = None,
) -> Campaign:
    """One case as a report of its own."""
    report, rng = Campaign(), Random(seed)
    drawn = draw.case_of(killed.names, rng, only, meta_bit)
    if modes and drawn.mode not in modes:
        report.missed = 1
        return report
    began = time.monotonic()
    try:
        out = trial.play(killed, drawn, rng, work)
    except damage.NotApplicable:
        report.missed = 1
        return report
    except Exception as err:
        report.cases = report.errors = 1
        report.failures.append({"seed": seed, "case": drawn.text(), "why": f"{type(err).__name__}: {err}"})
        return report
    kinds = [*drawn.pasts, *(name for some in drawn.damage.values() for name in some)] or ["a power cut"]
    report.cases, report.claims = 1, out.claims
    report.recovered, report.refused = int(out.recovered), int(not out.recovered)
    report.majority_untouched = int(out.majority_untouched)
    report.unknowable, report.overstated = int(out.unknowable), int(bool(out.overstated) and out.majority_untouched)
    report.modes[drawn.mode] += 1
    report.members[str(len(killed.voters)) + (" and a learner" if killed.learners else "")] += 1
    report.versions[killed.etcd_dir.name.split("-")[1]] += 1
    report.pasts.update(drawn.pasts or ["none"])
    report.damage.update(name for some in drawn.damage.values() for name in some)
    told = {"seed": seed, "case": drawn.text() + (f" ({'; '.join(out.notes)})" if out.notes else "")}
    if out.lies:
        report.false_claims = 1
        report.false_by_past.update(kinds)
        report.lies += [
            {**told, "kind": lie.kind, "claim": lie.claim, "evidence": lie.evidence, "verdict": "; ".join(out.verdicts)}
            for lie in out.lies
        ]
    if out.needless:
        report.needless_refusals = 1
        report.needless_with_majority = int(out.majority_untouched)
        report.needless_by_past.update(kinds)
        report.needless.append({**told, "why": out.needless[0], "verdict": "; ".join(out.verdicts)})
    report.dead_ends += [{**told, "why": reason} for reason in out.dead_ends]
    if out.changed:
        report.originals_changed = 1
        report.changed.append({**told, "members": ", ".join(out.changed)})
    report.seconds = time.monotonic() - began
    return report


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """What a worker plays: clusters ``first``, ``first + step`` and so on, until ``end`` (of the monotonic clock)."""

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
    """One more thing fails in the middle of a recovery (:mod:`tests.damage.faults`); of what is drawn else nothing is."""
    aim: Aim | None = None
    """Play sequences on a lab instead (:mod:`tests.damage.sequences`)."""
    last: int | None = None
    """The last seed of a sequence."""


def work(wanted: Wanted, answers: Connection) -> None:
    """A worker: clusters and their cases until the time is up; each case's report is sent to ``answers``."""
    said.load_modules()
    number = wanted.first
    while wanted.number or time.monotonic() < wanted.end:
        root = Path(tempfile.mkdtemp(prefix="requorum-campaign-"))
        kept = False
        try:
            make = draw.every_meta_bit if wanted.meta_bits else draw.cluster_of
            make = faults.cluster_of if wanted.faults else make
            killed = make(str(number), root / "cluster", wanted.versions)
            large = any(len([*member.data_dir.glob("member/wal/*.wal")]) > 1 for member in killed.members)
            most = CASES_PER_LARGE_CLUSTER if large else CASES_PER_CLUSTER
            most = MOST_META_BITS if wanted.meta_bits else most
            for one in [int(wanted.number)] if wanted.number else range(most):
                if not wanted.number and time.monotonic() > wanted.end:
                    break
                folder = root / f"case-{one}"
                bit = one if wanted.meta_bits else None
                report = (
                    faults.run_case(killed, f"{number}.{one}", folder)
                    if wanted.faults
                    else run_case(killed, f"{number}.{one}", folder, wanted.pasts, wanted.modes, bit)
                )
                if bit is not None and report.missed:
                    break  # that was the last bit
                answers.send(report)
                for line in report.found:
                    print(line + (f" (kept in {folder})" if wanted.keep else ""), file=sys.stderr, flush=True)
                if wanted.keep and (report.found or wanted.number):
                    kept = True
                else:
                    trial.cleared(folder)
        except KeyboardInterrupt:
            break
        except Exception as err:  # a cluster that does not come about is none to judge; the next may
            print(f"cluster {number} was not made: {type(err).__name__}: {err}", file=sys.stderr, flush=True)
        finally:
            if not kept:
                shutil.rmtree(root, ignore_errors=True)
        if wanted.number:
            break
        number += wanted.step
    answers.close()


def work_on_lab(wanted: Wanted, answers: Connection) -> None:
    """A worker with a lab of its own: sequences until the time is up; each one's report is sent to ``answers``."""
    assert wanted.aim is not None
    etcd_dir = str(etcds.directory_for(wanted.versions[0])) if len(wanted.versions) == 1 else ""
    stage = Stage(name=f"campaign-{os.getpid()}", aim=wanted.aim, etcd_dir=etcd_dir)
    replayed = wanted.step == 1 and wanted.last == wanted.first
    try:
        for seed in itertools.count(wanted.first, wanted.step):
            if time.monotonic() > wanted.end or (wanted.last is not None and seed > wanted.last):
                break
            root = Path(tempfile.mkdtemp(prefix=f"requorum-sequence-{seed}-"))
            try:
                report = stage.play(str(seed), root / "operator")
            except LabError as err:
                report = Sequences(errors=1)
                print(f"no lab for sequence {seed}: {err}", file=sys.stderr, flush=True)
            answers.send(report)
            print(*report.found, f"seed {seed}: {report.summary}", sep="\n", file=sys.stderr, flush=True)
            if wanted.keep and (report.found or replayed):
                print(f"kept in {root}", file=sys.stderr, flush=True)
            else:
                shutil.rmtree(root)
            if not report.cases:
                break
    except KeyboardInterrupt:
        pass
    finally:
        for ending in (signal.SIGTERM, signal.SIGINT):  # a second signal must not leave half a lab
            signal.signal(ending, signal.SIG_IGN)
        stage.close()
        answers.close()


def aim_of(lab: bool, with_faults: bool, pods: bool, command: str, step: str) -> Aim | None:
    """What the options for a lab ask for; None without a lab."""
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
    return Aim(command=command, step=step, pods=pods)


@click.command(help=__doc__)
@click.option("--minutes", type=float, default=10.0, show_default=True)
@click.option("--cases", "most", type=int, default=0, help="Stop after so many cases.")
@click.option("--seed", default="", help="Where it begins (default: drawn); CLUSTER.NUMBER plays one case.")
@click.option("--jobs", type=int, default=1, show_default=True, help="So many clusters at once.")
@click.option("--past", "pasts", multiple=True, help="Draw from these pasts only.")
@click.option("--mode", "modes", multiple=True, help="Play only cases of this mode: words, full, living, halfway.")
@click.option("--meta-bits", is_flag=True, help="Every single bit of the meta bucket's values, on one member of three.")
@click.option(
    "--faults", "with_faults", is_flag=True, help="Hosts, disks, connections fail while a cluster is recovered."
)
@click.option("--lab", is_flag=True, help="With --faults: sequences of runs on lab hosts, with operator mistakes.")
@click.option("--kubeadm", is_flag=True, help="With --lab: static pods instead of systemd units.")
@click.option(
    "--command", type=click.Choice(COMMANDS), help="With --lab: a host dies in this command in each sequence."
)
@click.option("--step", default="", help="With --command: it dies at this step.")
@click.option("--keep/--no-keep", default=True, help="Keep the disks of what failed.")
@click.option("--etcd", "versions", multiple=True, help="etcd versions (default: all that are tested on).")
@click.option(
    "--save", type=click.Path(path_type=Path, dir_okay=False), help="Also keep the report in this file, as it grows."
)
@click.option("-o", "--output", type=click.Choice(["json"]), default="json")
def main(
    minutes: float,
    most: int,
    seed: str,
    jobs: int,
    pasts: tuple[str, ...],
    modes: tuple[str, ...],
    meta_bits: bool,
    with_faults: bool,
    lab: bool,
    kubeadm: bool,
    command: str | None,
    step: str,
    keep: bool,
    versions: tuple[str, ...],
    save: Path | None,
    output: str,
) -> None:
    """Run it."""
    del output
    aim = aim_of(lab, with_faults, kubeadm, command or "", step)
    for ending in (signal.SIGTERM, signal.SIGINT):  # a script may have it ignored; what is typed inherits that
        signal.signal(ending, signal.default_int_handler)  # whoever ends it is told what was found
    began = time.monotonic()
    report: Campaign | Faults | Sequences = Sequences() if aim else Faults() if with_faults else Campaign()
    first, _, number = seed.partition(".")
    at = int(first) if first else Random().randrange(1 << 30)
    chosen = versions or etcds.VERSIONS
    for version in versions if aim else chosen:
        etcds.directory_for(version)
    last = None
    if aim and most:  # its workers stop by themselves, so that exactly these seeds are played
        last, most = at + most - 1, 0
    print(f"seed {at}", file=sys.stderr)
    context = multiprocessing.get_context("fork")
    workers: dict[Connection, ForkProcess] = {}
    for offset in range(1 if number else jobs):
        wanted = Wanted(
            first=at + offset,
            step=jobs,
            end=began + 60 * minutes,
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
        mine, theirs = context.Pipe(duplex=False)
        worker = context.Process(target=work_on_lab if aim else work, args=(wanted, theirs))
        worker.start()
        theirs.close()
        workers[mine] = worker
    open_ends = [*workers]
    try:
        while open_ends and not (most and report.cases >= most):
            for end in wait(open_ends):
                assert isinstance(end, Connection)
                try:
                    report.add(end.recv())
                except EOFError:
                    open_ends.remove(end)
                    continue
                report.seconds = round(time.monotonic() - began, 1)
                if save:
                    save.write_bytes(msgspec.json.encode(vars(report)))
                if report.cases and report.cases % 50 == 0:
                    print(f"{report.summary}, {report.seconds / report.cases:.1f} s each", file=sys.stderr, flush=True)
    except KeyboardInterrupt:
        pass  # what was found so far is told all the same
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)  # timeout(1) sends it twice
        for worker in workers.values():
            worker.join(0 if open_ends else 10)
            if worker.is_alive() and worker.pid:
                os.kill(worker.pid, signal.SIGINT)
        for worker in workers.values():
            worker.join(60)
    report.seconds = round(time.monotonic() - began, 1)
    print(report.summary, file=sys.stderr)
    print(msgspec.json.encode(vars(report)).decode())
    sys.exit(1 if report.failed else 0)


if __name__ == "__main__":
    main()
