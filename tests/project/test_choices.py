"""The operator's choices travel as one value."""

import ast
from dataclasses import fields
from pathlib import Path

import requorum
from requorum.cli import options
from requorum.cli.commands.recover import recover
from requorum.plans.choices import Choices

ROOT = Path(requorum.__file__).parent

ENTRY_POINTS = {
    "features.power.commands.shutdown:shut_down",
    "features.power.commands.startup:start_up",
    "features.restore.restore:restore",
    "operations.check:check",
    "operations.fence:fence",
    "operations.plan:plan_recovery",
    "operations.ready:check_ready",
    "operations.recover:recover",
    "operations.replace:replace",
    "operations.status:status",
    "operations.survey:survey_hosts",
}
"""The documented functions, which keep their released parameters."""

SKIP_HOSTS = {
    "operations.hosts:connect",
    "operations.hosts:open_cluster",
    "operations.hosts:open_clusters",
    "operations.support.run_hosts:open_plan_cluster",
    "survey.gather:survey_hosts",
}
"""The functions that do not contact the named hosts. A cleanup gives them its ``--without``, which is no declaration."""

RESOLVE_NAMES = {
    "operations.plan:expand_powered_off",
    "operations.plan:require_powered_off",
    "operations.survey:resolve_powered_off",
    "operations.survey:without_powered_off",
    "plans.names:with_other_names",
}
"""The functions whose subject is the list of names itself."""


def test_only_the_listed_functions_have_a_powered_off_parameter():
    """Any other function takes ``Choices``, or ``Exclusions`` if it needs the resolved names."""
    found = set()
    for path in ROOT.rglob("*.py"):
        module, text = ".".join(path.relative_to(ROOT).with_suffix("").parts), path.read_text()
        if module.startswith("compat.") or "powered_off" not in text:
            continue
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.FunctionDef):
                parameters = [child.arg for child in ast.walk(node.args) if isinstance(child, ast.arg)]
                if "powered_off" in parameters:
                    found.add(f"{module}:{node.name}")
    assert found == ENTRY_POINTS | SKIP_HOSTS | RESOLVE_NAMES


def test_every_choice_survives_the_command_line():
    chosen = Choices(
        source="m1: db + own log",
        powered_off=("node3", "m4"),
        without=("m2",),
        snapshots=("/backups/a.db",),
        seen_revision=7,
        renew_certificates=True,
        change_address=("node1=10.0.0.9",),
        drop_leased_keys=True,
        repair_files=True,
    )
    assert all(getattr(chosen, field.name) for field in fields(Choices)), "give the new choice a value here"
    parsed = recover.make_context("recover", list(chosen.args)).params
    assert options.as_choices(lambda choices, **_: choices)(**parsed) == chosen
