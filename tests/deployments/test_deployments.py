"""Every deployment kind implements the same protocols, and general code does not ask for the kind."""

import ast
import importlib
import inspect
import sys
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar, get_args

import pytest

import requorum
from requorum.deployments import kinds, rereading
from requorum.deployments.container import driver as container_driver
from requorum.deployments.container import manual_commands as container_commands
from requorum.deployments.container.values import ContainerDeployment, RunCommand
from requorum.deployments.existing import driver as existing_driver
from requorum.deployments.existing import manual_commands as existing_commands
from requorum.deployments.existing.values import ExistingDeployment
from requorum.deployments.process import driver as process_driver
from requorum.deployments.process import manual_commands as process_commands
from requorum.deployments.process.values import ProcessDeployment
from requorum.deployments.staticpod import driver as staticpod_driver
from requorum.deployments.staticpod import manual_commands as staticpod_commands
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.deployments.systemd import driver as systemd_driver
from requorum.deployments.systemd import manual_commands as systemd_commands
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.deployments.traits import Traits
from requorum.deployments.values import SPEC_TYPES, AnySpec, Deployment, DeploymentInfo, DeploymentSpec
from requorum.deployments.workload import driver as workload_driver
from requorum.deployments.workload import manual_commands as workload_commands
from requorum.deployments.workload.values import WorkloadDeployment, WorkloadSpec
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.workload_target import Target
from requorum.plans.model import target_of
from requorum.runs.engine import registry as step_kinds
from requorum.runs.engine import runbook
from tests.plans.test_plan import rebuild

SOURCE = Path(requorum.__file__).parent
TYPES = {kind.__name__ for kind in (*get_args(Deployment), *get_args(AnySpec))}
MAY_ASK = {
    "deployments/kinds.py": "is the table of kinds",
    "deployments/values.py": "is the table of their types",
    "deployments/search.py": "tries the other kinds on a host that lacks the unit",
    "deployments/units.py": "serves the two kinds that a unit starts",
    "deployments/rereading.py": "drops a run's temporary env files from a unit",
    "deployments/probes.py": "pauses kubelet for a static pod's liveness probe",
    "deployments/surroundings.py": "tells a helper from a host before the deployment is known",
    "deployments/helper_surroundings.py": "is for helpers only, but uses `controlplane`, which is above the kinds",
    "inventory/entries.py": "writes an address to an inventory file",
    "inventory/kit_inventory.py": "writes an inventory, where a pod's address implies its deployment",
    "inventory/inventory.py": "reads that address, and refuses the commands that need a host",
    "inventory/find.py": "maps Kubespray's deployment types to specs",
    "operations/hosts.py": "applies kubectl's options to an address",
    "operations/workloads.py": "discovers the addresses of pods and containers",
    "survey/member/locating.py": "takes any running etcd for the member if the spec is the default",
    "survey/evidence/advice.py": "advises on a pod whose deployment could not be read",
    "survey/evidence/model.py": "has the released `Survey.has_workloads`",
    "runs/steps/hand_back.py": "is a step for pods and containers only, and steps are in a higher layer",
    "features/backups/commands/schedule/cron_job.py": "schedules the backups of a StatefulSet",
}
"""The files that may ask which kind of deployment they have, besides the kinds' own. Others read a trait."""
OPTIONAL_ACTIONS = {
    "process": {"check_syntax", "original_paths", "parked_file"},
    "systemd": {"start_blocker"},
    "container": {"mounted_paths"},
    "existing-container": {"as_before_run", "mounted_paths", "stop_failing_starts"},
    "static-pod": {
        *("as_before_run", "check_syntax", "original_paths", "parked_file", "read_file"),
        *("mounted_paths", "read_kubelet", "start_blocker", "with_probes"),
    },
    "workload": {"provide_storage", "start_blocker", "start_hazard", "stop_refusal", "storage_of", "takeover_refusal"},
}
"""What each driver overrides. A misspelled name would silently select the default."""
IMPLEMENTATIONS: tuple[
    tuple[kinds.Driver[ProcessDeployment], kinds.ManualCommands[ProcessDeployment]],
    tuple[kinds.Driver[SystemdDeployment], kinds.ManualCommands[SystemdDeployment]],
    tuple[kinds.Driver[ContainerDeployment], kinds.ManualCommands[ContainerDeployment]],
    tuple[kinds.Driver[ExistingDeployment], kinds.ManualCommands[ExistingDeployment]],
    tuple[kinds.Driver[StaticPodDeployment], kinds.ManualCommands[StaticPodDeployment]],
    tuple[kinds.Driver[WorkloadDeployment], kinds.ManualCommands[WorkloadDeployment]],
] = (
    (process_driver, process_commands),
    (systemd_driver, systemd_commands),
    (container_driver, container_commands),
    (existing_driver, existing_commands),
    (staticpod_driver, staticpod_commands),
    (workload_driver, workload_commands),
)
"""mypy checks the modules against the protocols here, because the table of kinds has only their paths."""


def _public(protocol: type) -> set[str]:
    return {name for name in dir(protocol) if not name.startswith("_")} | set(protocol.__annotations__)


def test_table_names_the_modules_whose_types_are_checked() -> None:
    deployments: list[Any] = [SimpleNamespace(kind=kind) for kind in kinds.KINDS]
    loaded = tuple((kinds.driver_for(deployment), kinds.manual_commands_for(deployment)) for deployment in deployments)
    assert loaded == IMPLEMENTATIONS


@pytest.mark.parametrize("spec", get_args(AnySpec))
def test_every_spec_has_a_finder(spec: type[AnySpec]) -> None:
    signature = inspect.signature(importlib.import_module(kinds.FINDERS[spec]).find)
    assert [parameter.annotation for parameter in signature.parameters.values()][:2] == [Connection, spec]


@pytest.mark.parametrize("kind", kinds.KINDS)
def test_optional_actions_have_the_parameters_of_their_defaults(kind: str) -> None:
    driver = importlib.import_module(f"{kinds.KINDS[kind]}.driver")
    defaults = {
        name: it for module in (kinds, rereading) for name, it in vars(module).items() if hasattr(it, "__wrapped__")
    }
    assert {name for name in defaults if hasattr(driver, name)} == OPTIONAL_ACTIONS[kind]
    for name in OPTIONAL_ACTIONS[kind]:
        assert list(inspect.signature(getattr(driver, name)).parameters) == list(
            inspect.signature(defaults[name]).parameters
        )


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


def _asks_for_kind(node: ast.AST) -> bool:
    """Return whether a node names a kind's type, compares a kind with a literal, or looks for a pod's address."""
    if isinstance(node, ast.Name):
        return node.id in (*TYPES, "HelperConnection")
    if isinstance(node, ast.Attribute):
        of_address = node.attr == "workload" and "address" in ast.unparse(node.value)
        return of_address or node.attr in (*TYPES, "has_workloads")
    if isinstance(node, ast.Compare | ast.Match):
        words = {other.value for other in ast.walk(node) if isinstance(other, ast.Constant)}
        reads_kind = any(isinstance(other, ast.Attribute) and other.attr == "kind" for other in ast.walk(node))
        return reads_kind and not words.isdisjoint(kinds.KINDS)
    return False


def test_only_the_listed_files_ask_for_the_kind() -> None:
    own_folders = (
        *(path.removeprefix("requorum.").replace(".", "/") for path in kinds.KINDS.values()),
        "hosts",
        "compat",
    )
    words = (*TYPES, "workload", "HelperConnection", *(f'"{kind}"' for kind in kinds.KINDS))
    asking = set()
    for path in SOURCE.rglob("*.py"):
        name, source = path.relative_to(SOURCE), path.read_text()
        if any(name.is_relative_to(folder) for folder in own_folders) or not any(word in source for word in words):
            continue
        if any(_asks_for_kind(node) for node in ast.walk(ast.parse(source))):
            asking.add(str(name))
    assert asking == set(MAY_ASK)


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
    driver: Any = SimpleNamespace(
        fenced_by=lambda _host, toy: f"the run that shut {toy.box}",
        start_hazard=lambda _host, toy: f"{toy.box} is overwound",
    )
    monkeypatch.setitem(kinds.KINDS, "toy", "toy")
    monkeypatch.setitem(sys.modules, "toy.driver", driver)
    monkeypatch.setitem(sys.modules, "toy.manual_commands", manual_commands)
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
    assert kinds.start_hazard(LocalConnection("node1"), toy) == "box1 is overwound"
    assert kinds.takeover_refusal(LocalConnection("node1"), toy) is None
