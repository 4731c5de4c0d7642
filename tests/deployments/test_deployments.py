"""Every deployment kind implements the same protocols, and no other package branches on the kind."""

import ast
import inspect
import re
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar, get_args

import pytest

import requorum
from requorum.deployments import kinds
from requorum.deployments.container.values import ContainerDeployment, RunCommand
from requorum.deployments.existing.values import ExistingDeployment
from requorum.deployments.process.values import ProcessDeployment
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.deployments.traits import Traits
from requorum.deployments.values import SPEC_TYPES, AnySpec, Deployment, DeploymentInfo, DeploymentSpec
from requorum.deployments.workload.values import WorkloadDeployment, WorkloadSpec
from requorum.hosts.connection import LocalConnection
from requorum.hosts.workload_target import Target
from requorum.plans.model import target_of
from requorum.runs.engine import registry as step_kinds
from requorum.runs.engine import runbook
from tests.plans.test_plan import rebuild

SOURCE = Path(requorum.__file__).parent
TYPES = {kind.__name__ for kind in (*get_args(Deployment), *get_args(AnySpec))}
DEPLOYMENTS_PACKAGE = "deployments"
"""The only package that may branch on a deployment's kind."""


def _public(protocol: type) -> set[str]:
    return {name for name in dir(protocol) if not name.startswith("_")} | set(protocol.__annotations__)


@pytest.mark.parametrize("kind", kinds.KINDS)
def test_every_kind_implements_the_driver_and_runbook_protocols(kind: str) -> None:
    implementation = kinds.KINDS[kind]
    for protocol, module in (
        (kinds.Driver, implementation.driver),
        (kinds.ManualCommands, implementation.manual_commands),
    ):
        for name in _public(protocol):
            actual, declared = getattr(module, name), getattr(protocol, name, None)
            if inspect.isfunction(declared):
                wanted = len(inspect.signature(declared).parameters) - 1
                assert len(inspect.signature(actual).parameters) == wanted, (kind, name)


def test_every_deployment_type_implements_the_info_and_spec_protocols(tmp_path: Path) -> None:
    run = RunCommand(engine=("podman",), options=(), image="etcd:v3.5.30")
    deployments: tuple[DeploymentInfo, ...] = (
        ProcessDeployment(config="/c", log="/l"),
        SystemdDeployment(),
        ContainerDeployment(service=SystemdDeployment(), run=run, run_at="/etc/etcd.service:3", command=("etcd",)),
        StaticPodDeployment(),
        ExistingDeployment(
            engine="docker", name="etcd", image="etcd", version="", data_dir="/d", user="root", policy="no", wanted=True
        ),
        WorkloadDeployment(target=Target(name="etcd"), label="container etcd", data_dir="/d", wanted=True),
    )
    assert {type(deployment) for deployment in deployments} == set(get_args(Deployment))
    for deployment in deployments:
        for attribute in _public(DeploymentInfo):
            assert hasattr(deployment, attribute), (type(deployment), attribute)
        assert isinstance(deployment.upgrade("3.5.30", "node1"), str)
        assert isinstance(deployment.named, get_args(AnySpec))
    names: tuple[DeploymentSpec, ...] = tuple(deployment.named for deployment in deployments)
    assert {type(name) for name in names} == set(get_args(AnySpec)) == {*SPEC_TYPES.values(), WorkloadSpec}
    for name in names[:-1]:  # a host's address implies the last
        written = name.to_inventory()
        assert SPEC_TYPES[written.get("deployment", "systemd")].from_inventory(written, tmp_path) == name, (
            "the spec must survive a round trip through the inventory"
        )


def test_no_other_package_branches_on_the_deployment_kind() -> None:
    violations, words_of_kinds = [], [*TYPES, *(f"{quote}{kind}{quote}" for kind in kinds.KINDS for quote in "'\"")]
    for path in SOURCE.rglob("*.py"):
        package = path.relative_to(SOURCE).parts[0]
        source = path.read_text()
        if package == DEPLOYMENTS_PACKAGE or not any(word in source for word in words_of_kinds):
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Compare):
                words = {other.value for other in ast.walk(node) if isinstance(other, ast.Constant)}
                by_name = any(isinstance(other, ast.Attribute) and other.attr == "kind" for other in ast.walk(node))
                violations += [f"{path}:{node.lineno}"] if by_name and words & set(kinds.KINDS) else []
            if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "isinstance":
                by_type = {other.id for other in ast.walk(node) if isinstance(other, ast.Name)} & TYPES
                violations += [f"{path}:{node.lineno}"] if by_type else []
    assert not violations


def test_general_code_does_not_look_for_pods_and_containers() -> None:
    found = {
        str(path.relative_to(SOURCE))
        for path in SOURCE.rglob("*.py")
        if path.relative_to(SOURCE).parts[0] not in (DEPLOYMENTS_PACKAGE, "hosts", "inventory")
        and re.search(r"(address|\))\.workload\b|\.has_workloads|HelperConnection", path.read_text())
    }
    pass_it_on = {"survey/evidence/advice.py", "survey/evidence/model.py", "operations/hosts.py"}
    serve_only_them = {"features/backups/commands/schedule/cron_job.py", "runs/steps/hand_back.py"}
    assert found == pass_it_on | serve_only_them


@dataclass(frozen=True, slots=True, kw_only=True)
class ToyDeployment:
    """A made-up deployment kind: etcd in a wind-up box."""

    box: str
    kind: str = "toy"
    supervised: ClassVar[bool] = True
    in_helper: ClassVar[bool] = False
    needs_peers: ClassVar[bool] = False
    user: ClassVar[str] = ""
    units: ClassVar[tuple[str, ...]] = ()
    takes_variables: ClassVar[bool] = False
    traits: ClassVar[Traits] = Traits()


def test_new_kind_needs_only_a_type_a_driver_and_runbook_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    manual_commands: Any = SimpleNamespace(
        fence_location=lambda toy: f"{toy.box}'s lid",
        fence=lambda toy, run: (f"shut {toy.box} for {run}",),
        lift_fence=lambda toy, *_: (f"open {toy.box}",),
        start=lambda toy: (f"wind {toy.box} up",),
        copy_binaries=lambda toy, directory, version: (f"put {version} into {toy.box}",),
    )
    driver: Any = SimpleNamespace(fenced_by=lambda _host, toy: f"the run that shut {toy.box}")
    monkeypatch.setitem(kinds.KINDS, "toy", kinds.Kind(driver, manual_commands))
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
