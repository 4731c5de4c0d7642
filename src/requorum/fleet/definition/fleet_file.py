"""Read ``fleet.yaml``. The inventories are not opened, so a broken one affects only its own cluster."""

import os
from dataclasses import replace
from pathlib import Path

from requorum import input_files
from requorum.errors import UsageError
from requorum.fleet.definition import entries, job_settings, names
from requorum.fleet.model import DAY_SECONDS, Fleet
from requorum.inventory import backups, native_yaml, owners
from requorum.inventory.fields import Field, Invalid

DEFAULT_FILE = "fleet.yaml"
SCHEMA = "requorum/Fleet/v1"
_FILE_HINT = "specify the fleet file with `-f FILE`, or create one with `requorum fleet init DIR`"


def load(path: Path | None, *, keep_unusable: bool = False) -> Fleet:
    """Read the fleet file at ``path``, or the one in the current directory.

    Raises UsageError with the line and key of an invalid value. Raises Refused if another user can modify a file that
    the operator did not name. With ``keep_unusable``, an empty glob or an untrusted match sets a cluster's ``error``
    instead.
    """
    path = _locate(path)
    fleet = parse(input_files.read(path), path)
    for cluster in fleet.clusters:
        if cluster.error and not keep_unusable:
            raise cluster.error
    # Only PWD tells whether the shell entered the current directory through a symbolic link.
    given = Path(os.path.abspath(Path(os.environ.get("PWD", ""), path)))
    given = given if os.path.realpath(given) == str(fleet.path) else path.absolute()
    return fleet if given == fleet.path else replace(fleet, link=given)


def parse(content: bytes, path: Path) -> Fleet:
    """Parse ``content`` as the fleet file at ``path``. Raises UsageError for an invalid value."""
    with input_files.parsing(path):
        tree = native_yaml.parse(input_files.decode(content))
        try:
            return _fleet(Field(native_yaml.value_of(tree)), Path(os.path.realpath(path)))
        except Invalid as err:
            raise UsageError(f"{path}, line {native_yaml.line_of(tree, err.keys)}: {err}", hint=err.hint) from err


def _locate(given: Path | None) -> Path:
    path = given or Path(DEFAULT_FILE)
    if os.path.isdir(path):
        raise UsageError(f"{path}: expected a fleet file, found a directory", hint=_FILE_HINT)
    if not os.path.lexists(path) and os.access(path.parent, os.X_OK):
        raise UsageError(f"{path}: No such file or directory", hint=_FILE_HINT)
    if given is None and os.path.exists(path):
        owners.require_trusted(path, "-f")
    return path


def _fleet(root: Field, path: Path) -> Fleet:
    if root["clusters"].unset and not (root["hosts"].unset and root["all"].unset):
        raise root.invalid("expected a fleet file, found an inventory", _FILE_HINT)
    root["schema"].choice([SCHEMA], SCHEMA)
    root.allow("schema", "fleet", "every", "clusters", "retired", "kubernetes")
    every = root["every"]
    if not every.unset and not isinstance(every.value, dict):
        raise every.wrong_type("a mapping", "write the periods as {check: 1d, backup: 1d}")
    every.allow("check", "backup")
    clusters = entries.clusters(root["clusters"], path)
    return Fleet(
        name=names.parse(root["fleet"]) or names.of_fleet(path),
        path=path,
        clusters=clusters,
        check_every=_period(every["check"]),
        backup_every=_period(every["backup"]),
        kubernetes=job_settings.parse(root["kubernetes"]),
        notes=entries.duplicate_notes(clusters),
        globs=entries.patterns(root["clusters"]),
        retired=tuple(map(names.parse, root["retired"].entries("list cluster names, as in `retired: [paris]`"))),
    )


def _period(field: Field) -> int:
    if field.unset:
        return DAY_SECONDS
    if field.text().lower() == "never":
        return 0
    try:
        seconds = backups.parse_period(field.text())
    except ValueError as err:
        raise field.invalid(str(err), "write `never` if none is expected") from err
    if not 1 <= seconds <= 365 * DAY_SECONDS:
        raise field.invalid("the period must be between 1s and 1y")
    return round(seconds)
