"""Run sequences on a lab, and reuse the lab as long as it stays healthy."""

import shlex
import shutil
import traceback
from dataclasses import dataclass
from pathlib import Path

from lab.lab import Lab
from tests.lab.world import World, work_directory

from . import draw, judge
from .operator import Finding, Operator
from .play import Play
from .report import Sequences


@dataclass(kw_only=True)
class SequenceLab:
    """A named lab that is created on first use and removed by :meth:`close`."""

    name: str
    aim: draw.FailureTarget
    etcd_dir: str = ""
    lab: Lab | None = None

    def play(self, seed: str, directory: Path) -> Sequences:
        """Run one sequence and return its report. Store its transcript and state directories in the given directory."""
        directory.mkdir(parents=True)
        self.lab = self.lab or Lab.up(self.name, kubeadm=self.aim.pods, etcd_dir=self.etcd_dir)
        report, operator = Sequences(cases=1), Operator(world=World(lab=self.lab, folder=directory))
        plays: list[Play] = []
        try:
            for run in draw.sequence(seed, self.aim):
                plays.append(Play(run=run, operator=operator, earlier=[play.run_id for play in plays]))
                plays[-1].play()
            _audit(operator)
            _reset(operator.world)
        except Exception as err:
            kind = err.kind if isinstance(err, Finding) else "errors"
            if kind == "errors":
                operator.note(traceback.format_exc())
            setattr(report, kind, 1)
            replay = ["./dev", "campaign", "--faults", "--lab", *self.aim.options, "--seed", seed, "--cases", "1"]
            report.findings.append(
                {
                    "seed": seed,
                    "kind": kind,
                    "what": str(err),
                    "replay": shlex.join(replay),
                    "transcript": "\n".join(operator.transcript),
                }
            )
            self.close()
        report.runs, report.typed = len(plays), operator.commands
        report.commands.update(play.run.command for play in plays)
        report.deaths.update(f"{play.run.command}: {play.died_at}" for play in plays if play.died_at)
        report.runs_with_death = report.deaths.total()
        report.mistakes.update(mistake for play in plays for mistake in play.mistakes)
        report.failed_suggestions = operator.failed_suggestions
        return report

    def close(self) -> None:
        """Stop and remove the lab."""
        self.lab = None
        Lab.remove(self.name)


def _audit(operator: Operator) -> None:
    lost, wrong = judge.audit_writes(operator.world)
    if wrong:
        raise Finding("lost_writes", "; ".join(wrong[:5]))
    if lost and lost > (announced := operator.announced_loss()):
        raise Finding("lost_writes", f"{lost} acknowledged writes are lost; requorum announced {announced:.0f}")


def _reset(world: World) -> None:
    """Remove a sequence's keys and runs from a healthy lab, so that the next sequence starts clean."""
    world.lab.etcdctl("del", "--prefix", "/load/")
    for disk in world.disks.values():
        shutil.rmtree(work_directory(disk.data_dir), ignore_errors=True)
