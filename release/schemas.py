"""Describe the JSON that requorum prints or stores, and detect incompatible changes.

Run ``./dev run python -m release.schemas`` to record the current schemas as released.
"""

import dataclasses
import json
import types
import typing
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

from requorum.base import errors
from requorum.features.backups.reports.backup_archive import BackupArchive
from requorum.features.backups.reports.backup_change import BackupChange, BackupGet, BackupProbe
from requorum.features.backups.reports.backup_list import BackupList, BackupShow
from requorum.features.backups.reports.backup_schedule import BackupSchedule
from requorum.features.backups.reports.backup_setup import BackupSetup
from requorum.features.backups.reports.backup_verify import BackupVerify
from requorum.features.fleet.plans import SavedPlan
from requorum.features.fleet.reports import FleetReport
from requorum.features.objects.reports import Diff, Extraction, ObjectHistory
from requorum.features.rehearsal.rehearse import Result
from requorum.features.salvage.reports import Salvage
from requorum.operations.health.check import Check
from requorum.plans.model import Plan, StepKind
from requorum.reports import power, runs
from requorum.reports.backup_create import BackupCreate
from requorum.reports.backup_prune import BackupPrune
from requorum.reports.hooks import Hooks
from requorum.reports.ready import Ready
from requorum.reports.rebuild import Rebuild
from requorum.reports.status import Status
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.engine import registry
from requorum.survey.evidence.model import Unknown

RELEASED = Path(__file__).with_name("schemas.json")
Shapes = dict[str, dict[str, list[str]]]
"""The JSON types of each object's fields.

Objects are keyed by schema name and field path, so renaming a Python class does not count as a schema change.
"""


def current_shapes() -> Shapes:
    """Return the current schemas of reports, plans and journaled step results, plus the exit codes."""
    shapes: Shapes = {"exit codes": {str(code): ["int"] for code in errors.exit_codes()}}
    for root in (
        SurveyAndVerdict,
        Plan,
        BackupChange,
        BackupGet,
        BackupProbe,
        BackupList,
        BackupPrune,
        BackupSchedule,
        BackupSetup,
        BackupShow,
        Check,
        BackupVerify,
        Hooks,
        Ready,
        Rebuild,
        Salvage,
        Diff,
        Extraction,
        ObjectHistory,
        Result,
        runs.Recovery,
        runs.Rollback,
        runs.Runs,
        runs.Fences,
        Status,
        power.Shutdown,
        power.Startup,
        power.Maintenance,
        BackupArchive,
        BackupCreate,
        FleetReport,
        SavedPlan,
    ):
        _json_types(root, "report", shapes)
    shapes["steps"] = {
        kind: [*_json_types(registry.TYPES[kind].result, f"steps.{kind}", shapes), "optional"]
        for kind in get_args(StepKind)
    }
    return dict(sorted(shapes.items()))


def _json_types(hint: Any, path: str, shapes: Shapes, parents: tuple[object, ...] = ()) -> list[str]:
    """Return the JSON types that a type hint allows, and add its objects to ``shapes`` under ``path``."""
    origin, args = typing.get_origin(hint), [arg for arg in typing.get_args(hint) if arg is not ...]
    if origin is typing.Literal:
        return [repr(arg) for arg in args]
    if origin is not None:
        kind = "" if origin in (typing.Union, types.UnionType) else "list of " if origin in (tuple, list) else "map of "
        return sorted({kind + form for arg in args for form in _json_types(arg, path, shapes, parents)})
    if not dataclasses.is_dataclass(hint):
        return [str(hint.__name__)]
    hints = typing.get_type_hints(hint)
    variant = _variant(hints)
    if hint not in parents:  # an address contains the address of its bastion
        path = "unknown" if hint is Unknown else _schema_of(hint) or path + variant
        shapes[path] = {}
        for field in dataclasses.fields(hint):
            forms = _json_types(hints[field.name], f"{path}.{field.name}", shapes, (*parents, hint))
            required = field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING
            shapes[path][field.name] = forms if required else [*forms, "optional"]
    return ["unknown" if hint is Unknown else _schema_of(hint) or f"object{variant}"]


def _schema_of(cls: Any) -> str:
    return next((str(field.default) for field in dataclasses.fields(cls) if field.name == "schema"), "")


def _variant(hints: dict[str, Any]) -> str:
    """Return the label ``<KIND>`` if an object's ``kind`` field has a fixed value, or else an empty string."""
    kinds = typing.get_args(hints.get("kind"))
    return f"<{kinds[0]}>" if len(kinds) == 1 else ""


def breaking_changes(released: Shapes, now: Shapes) -> Iterator[str]:
    """Yield each schema change that could break a script or a saved file.

    New enum values and new optional fields are compatible.
    """
    for name, fields in released.items():
        for field, forms in fields.items():
            current = now.get(name, {}).get(field, [])
            added = {form for form in current if form not in (*forms, "optional") and not form.endswith("'")}
            if added or set(forms) - set(current):
                yield f"{name}: {field} was {forms}, and is now {current or 'gone'}"
        for field, forms in now.get(name, {}).items():
            if field not in fields and "optional" not in forms:
                yield f"{name}: {field} is new, and has no default"


if __name__ == "__main__":
    lines = (f" {json.dumps(name)}: {json.dumps(fields)}" for name, fields in current_shapes().items())
    RELEASED.write_text("{\n" + ",\n".join(lines) + "\n}\n")
