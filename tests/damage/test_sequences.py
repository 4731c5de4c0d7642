"""Test the lab campaign's sequence generator, hint parser and judge, and run one full sequence."""

import os

import pytest

from lab.lab import Lab
from lab.options import Options
from tests.damage.sequences import draw, judge
from tests.damage.sequences.labs import SequenceLab
from tests.damage.sequences.suggestions import suggestions
from tests.lab.world import World

RUN = "20260102-030405-ab12"


@pytest.mark.parametrize("command", draw.COMMANDS)
def test_every_step_can_be_targeted(command):
    for step in draw.possible_steps(command, pods=True):
        aim = draw.FailureTarget(command=command, step=step, pods=True)
        runs = draw.sequence("1", aim)
        assert len(runs) in (2, 3)
        assert (command, step) in [(run.command, run.step) for run in runs]


@pytest.mark.parametrize(
    ("message", "down", "expected"),
    [
        (f"`requorum resume {RUN} -i FILE --without node3`, or", {"node3"}, [f"resume {RUN} --without node3"]),
        (f"run `requorum resume {RUN} --without node3`", set(), []),
        (
            f"run `requorum resume {RUN}` to continue (add `--without node3` to use only the other hosts)",
            {"node3"},
            [f"resume {RUN}", f"resume {RUN} --without node3"],
        ),
        ("If a host is already off, add `--powered-off HOST`.", {"node1"}, ["startup --powered-off node1"]),
        ("`requorum member replace etcd2 --with HOST`; `requorum fence --lift`", set(), ["fence --lift"]),
        ("fix the problem, then rerun this command", set(), ["startup"]),
    ],
)
def test_suggestions_are_read_from_a_message(message, down, expected):
    assert [" ".join(command) for command in suggestions(message, ("startup",), down)] == expected


@pytest.mark.parametrize(
    "path",
    [
        f"etc/systemd/system/kubelet.service.d/90-requorum-fence-{RUN}.conf",
        f"etc/kubernetes/manifests.requorum/kube-apiserver.yaml.fenced-{RUN}",
        "var/lib/etcd.requorum/lock.json",
    ],
)
def test_the_judge_notices_a_planted_fence_or_lock(path, tmp_path):
    world = World(lab=Lab(name="planted", directory=tmp_path, options=Options()), folder=tmp_path)
    planted = world.lab.host("node2").root / path
    planted.parent.mkdir(parents=True)
    planted.touch()
    (fault,) = judge.lasting_faults(world, draw.HOSTS)
    assert fault.endswith(f"node2/root/{path}")


@pytest.mark.lab
@pytest.mark.timeout(1800)
def test_a_sequence_has_no_dead_end(etcd_dir, tmp_path):
    stage = SequenceLab(name=f"sequence-{os.getpid()}", aim=draw.FailureTarget(), etcd_dir=str(etcd_dir))
    try:
        report = stage.play("5", tmp_path / "operator")
    finally:
        stage.close()
    assert not report.found, "\n".join(report.found)
    assert report.runs_with_death == report.runs > 1
