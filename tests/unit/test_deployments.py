"""A deployment owns itself: each kind answers the same questions, and nobody else asks which kind a member is of."""

import ast
import inspect
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar, get_args

import pytest

import requorum
from requorum.deployments import kinds
from requorum.deployments.container.values import ContainerDeployment, RunCommand
from requorum.deployments.process.values import ProcessDeployment
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.deployments.values import SPEC_TYPES, AnySpec, Deployment, DeploymentInfo, DeploymentSpec
from requorum.hosts.connection import LocalConnection
from requorum.procedures.model import target_of
from requorum.run.engine import registry as step_kinds
from requorum.run.engine import runbook

from .test_plan import rebuild

SOURCE = Path(requorum.__file__).parent
TYPES = {kind.__name__ for kind in (*get_args(Deployment), *get_args(AnySpec))}
OWN = "deployments"
"""The only room that knows the kinds."""


def _public(protocol: type) -> set[str]:
    return {name for name in dir(protocol) if not name.startswith("_")} | set(protocol.__annotations__)


@pytest.mark.parametrize("kind", kinds.KINDS)
def test_each_kind_answers_everything(kind: str) -> None:
    """With as many arguments as the others."""
    one = kinds.KINDS[kind]
    for protocol, module in ((kinds.Driver, one.driver), (kinds.ManualCommands, one.manual_commands)):
        for name in _public(protocol):
            its, asked = getattr(module, name), getattr(protocol, name, None)
            if inspect.isfunction(asked):
                wanted = len(inspect.signature(asked).parameters) - 1
                assert len(inspect.signature(its).parameters) == wanted, (kind, name)


def test_each_value_answers_everything(tmp_path: Path) -> None:
    """The same questions for all; mypy holds the types against them."""
    run = RunCommand(engine=("podman",), options=(), image="etcd:v3.5.30")
    deployments: tuple[DeploymentInfo, ...] = (
        ProcessDeployment(config="/c", log="/l"),
        SystemdDeployment(),
        ContainerDeployment(service=SystemdDeployment(), run=run, run_at="/etc/etcd.service:3", command=("etcd",)),
        StaticPodDeployment(),
    )
    assert {type(deployment) for deployment in deployments} == set(get_args(Deployment))
    for deployment in deployments:
        for question in _public(DeploymentInfo):
            assert hasattr(deployment, question), (type(deployment), question)
        assert isinstance(deployment.upgrade("3.5.30", "node1"), str)
        assert isinstance(deployment.named, get_args(AnySpec))
    names: tuple[DeploymentSpec, ...] = tuple(deployment.named for deployment in deployments)
    assert {type(name) for name in names} == set(get_args(AnySpec)) == set(SPEC_TYPES.values())
    for name in names:
        written = name.to_inventory()
        assert SPEC_TYPES[written.get("deployment", "systemd")].from_inventory(written, tmp_path) == name, (
            "as an inventory reads it"
        )


def test_nobody_else_asks_which_kind_a_member_is_of() -> None:
    """Neither by its name nor by its type."""
    asking = []
    for path in SOURCE.rglob("*.py"):
        room = path.relative_to(SOURCE).parts[0]
        if room == OWN:
            continue
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Compare):
                words = {other.value for other in ast.walk(node) if isinstance(other, ast.Constant)}
                by_name = any(isinstance(other, ast.Attribute) and other.attr == "kind" for other in ast.walk(node))
                asking += [f"{path}:{node.lineno}"] if by_name and words & set(kinds.KINDS) else []
            if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "isinstance":
                by_type = {other.id for other in ast.walk(node) if isinstance(other, ast.Name)} & TYPES
                asking += [f"{path}:{node.lineno}"] if by_type else []
    assert not asking


@dataclass(frozen=True, slots=True, kw_only=True)
class ToyDeployment:
    """etcd in a box that a person winds up."""

    box: str
    kind: str = "toy"
    supervised: ClassVar[bool] = True
    takes_variables: ClassVar[bool] = False


def test_a_toy_kind_is_planned_and_written_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """With nothing but its value and its words; its acts are what the steps call."""
    words: Any = SimpleNamespace(
        fence_location=lambda toy: f"{toy.box}'s lid",
        fence=lambda toy, run: (f"shut {toy.box} for {run}",),
        lift_fence=lambda toy, *_: (f"open {toy.box}",),
        start=lambda toy: (f"wind {toy.box} up",),
        copy_binaries=lambda toy, folder, version: (f"put {version} into {toy.box}",),
    )
    acts: Any = SimpleNamespace(fenced_by=lambda _host, toy: f"the run that shut {toy.box}")
    monkeypatch.setitem(kinds.KINDS, "toy", kinds.Kind(acts, words))
    plan = rebuild()
    toy: Any = ToyDeployment(box="box1")
    members = tuple(replace(member, deployment=toy) if member.name == "m1" else member for member in plan.members)
    text = runbook.as_text(replace(plan, members=members))
    for line in ("shut box1 for r1", "open box1", "wind box1 up"):
        assert line in text
    (step,) = (step for phase in plan.phases for step in phase.steps if step.kind == "fence" and step.member == "m1")
    assert step_kinds.type_of(step).runbook_lines(plan, target_of(replace(plan, members=members), step)) == (
        "shut box1 for r1",
    )
    assert kinds.driver_for(toy).fenced_by(LocalConnection("node1"), toy) == "the run that shut box1"
