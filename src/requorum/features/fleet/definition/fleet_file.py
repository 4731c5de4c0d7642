"""Read ``fleet.yaml``. The inventories are not opened, so a broken one affects only its own cluster."""

import os
import re
from dataclasses import fields, replace
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.user_input import input_files
from requorum.features.fleet.definition import entries, names
from requorum.features.fleet.model import DAY_SECONDS, Fleet, JobSettings
from requorum.inventory import backups, owners, yaml_tree
from requorum.inventory.fields import Field, Invalid

_DNS_LABEL = r"[a-z0-9](?:[a-z0-9-]*[a-z0-9])?"
_DNS_NAME = rf"{_DNS_LABEL}(?:\.{_DNS_LABEL})*"
_LABEL = r"[A-Za-z0-9](?:[A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?"
_NUMBER = r"(?:[0-9]{1,15}(?:\.[0-9]{1,9})?|\.[0-9]{1,9})"
_SECRET = rf"(?=.{{,253}}$){_DNS_NAME}", "the name of a Secret, in lowercase letters, digits, hyphens and periods"
# Kubernetes reads 256 as bytes and 256m as thousandths of a byte.
_SIZE = rf"{_NUMBER}(?:[KMGT]i|[kMGT])|[0-9]{{7,15}}", "a quantity such as 256Mi or 1Gi"
_FORMATS = {
    "namespace": (rf"(?=.{{,63}}$){_DNS_LABEL}", "up to 63 lowercase letters, digits and hyphens"),
    "image": (r"(?!.*://)[A-Za-z0-9\[][\]A-Za-z0-9_.:/@-]{,500}", "an image such as registry.example.com/requorum:TAG"),
    "image_pull_secret": _SECRET,
    "ssh_secret": _SECRET,
    "env_secret": _SECRET,
    "files_secret": _SECRET,
    "cpu": (rf"{_NUMBER}m?", "a quantity such as 100m or 2"),
    "memory": _SIZE,
    "storage": _SIZE,
}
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
        tree = yaml_tree.parse_native(input_files.decode(content))
        try:
            return _fleet(Field(yaml_tree.value_of(tree)), Path(os.path.realpath(path)))
        except Invalid as err:
            raise UsageError(f"{path}, line {yaml_tree.line_of(tree, err.keys)}: {err}", hint=err.hint) from err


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
        kubernetes=_parse_job_settings(root["kubernetes"]),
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


def _parse_job_settings(section: Field) -> JobSettings:
    """Return the settings, with defaults for those that are unset. Raises Invalid for a bad value.

    No error quotes a value, which may be a credential that was pasted in place of a Secret's name.
    """
    section.allow(*(field.name for field in fields(JobSettings)))
    return JobSettings(
        context=section["context"].name(),
        host_network=section["host_network"].boolean(),
        assigned_user=section["assigned_user"].boolean(),
        node_selector=_node_selector(section["node_selector"]),
        **{key: _matching(section[key], *rule) for key, rule in _FORMATS.items() if not section[key].unset},
    )


def override_job_settings(settings: JobSettings, *, namespace: str, image: str) -> JobSettings:
    """Apply the command-line options that are not empty. Raises UsageError for a bad value."""
    for key, value in (("namespace", namespace), ("image", image)):
        pattern, expected = _FORMATS[key]
        if value and not re.fullmatch(pattern, value):
            raise UsageError(f"invalid --{key}: expected {expected}")
    return replace(settings, namespace=namespace or settings.namespace, image=image or settings.image)


def _matching(field: Field, pattern: str, expected: str) -> str:
    if not re.fullmatch(pattern, field.text()):
        raise field.invalid(f"expected {expected}")
    return field.name()


def _node_selector(section: Field) -> dict[str, str]:
    labels = section.named_entries()
    for key, value in labels.items():
        if not re.fullmatch(rf"(?:{_DNS_NAME}/)?{_LABEL}=(?:{_LABEL})?", f"{key}={value.text()}"):
            raise value.invalid("not a valid Kubernetes label", "write labels as {kubernetes.io/os: linux}")
    return {key: value.text() for key, value in labels.items()}
