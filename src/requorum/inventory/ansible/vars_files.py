"""Find and read the files in ``group_vars`` and ``host_vars``."""

import os
from collections.abc import Iterable
from pathlib import Path

from requorum import input_files
from requorum.errors import UsageError
from requorum.inventory.ansible import document
from requorum.inventory.ansible.directories import Lister
from requorum.inventory.ansible.groups import combine
from requorum.inventory.ansible.settings import Settings
from requorum.inventory.ansible.values import VAULT_HEADER, ReaderGaps, Vaulted

KINDS = ("group_vars", "host_vars")


def read(
    directory: Path, names: Iterable[str], settings: Settings, lister: Lister, gaps: ReaderGaps
) -> dict[str, dict[str, object]]:
    """Return the variables in ``directory`` for each group or host in ``names``. Raises UsageError for an invalid file."""
    if not os.path.isdir(directory):
        return {}
    # Ansible treats a name that is an absolute path as a chroot, and loads no vars files for it.
    files = {name: _find(directory, name, settings, lister) for name in names if not name.startswith("/")}
    for path in lister.reserve(path for paths in files.values() for path in paths):
        input_files.read(path)  # fail before the other files are parsed
    return {
        name: combine((_variables(path, gaps) for path in paths), merge=settings.merge) for name, paths in files.items()
    }


def check_limits(directory: Path, settings: Settings) -> None:
    """Raise LimitError if any vars file in ``directory`` is too large or complex, even one that no host uses."""
    lister = Lister()
    names = lister.names(directory) if os.path.isdir(directory) and os.access(directory, os.R_OK) else []
    for name in names:
        try:
            read(directory, [name], settings, lister, ReaderGaps())
        except input_files.LimitError:
            raise
        except UsageError:
            continue  # Ansible reports the error if it uses the file


def _find(directory: Path, name: str, settings: Settings, lister: Lister) -> list[Path]:
    """Return the vars files of a group or host.

    The first existing path among NAME, NAME.yml, NAME.yaml and NAME.json is used. A directory is searched recursively.
    """

    def include(path: Path) -> bool:
        suffix = os.path.splitext(path.name)[1]
        if path.name.startswith(".") or path.name.endswith("~"):
            return False
        return not suffix if os.path.isdir(path) else os.path.isfile(path) and suffix in ("", *settings.vars_extensions)

    for extension in ("", *settings.vars_extensions):
        dot = "." if extension and "." not in extension else ""
        path = os.path.join(directory, name + dot + extension)
        if os.path.exists(path):
            return list(lister.walk(Path(path), include)) if os.path.isdir(path) else [Path(path)]
    return []


def _variables(path: Path, gaps: ReaderGaps) -> dict[str, object]:
    raw = input_files.read(path)
    if raw.startswith(VAULT_HEADER):
        gaps.needs_ansible = True
        gaps.notes.append(f"{path} is encrypted with ansible-vault and was skipped")
        return {}
    with input_files.parsing(path):
        variables = document.parse(raw).value or {}
    if not isinstance(variables, dict):
        raise UsageError(f"{path}: variables must be a mapping", hint="write one `name: value` pair per line")
    gaps.notes += [f"{path}: {key} is encrypted" for key, value in variables.items() if isinstance(value, Vaulted)]
    return variables
