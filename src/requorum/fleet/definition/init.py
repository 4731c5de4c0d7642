"""Write a fleet file for a directory of inventories."""

import contextlib
import itertools
import os
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.errors import RequorumError, UsageError
from requorum.fleet.definition import discovery, fleet_file, names
from requorum.fleet.definition.discovery import Found
from requorum.fleet.model import Fleet
from requorum.hosts.system import files
from requorum.inventory import native_yaml

_HEADER = """\
schema: {schema}
# Results and plans are stored under the names in this file, so choose them before the first check.
fleet: {name}

# A cluster is overdue after two periods without a check or a backup. Write `never` if none is expected.
every: {{check: 1d, backup: 1d}}

# An entry can also have:
#   labels: {{site: berlin}}    to select it with `-l site=berlin`
#   priority: 10              higher values start first; the default is 0
#   management: true          the fleet's Kubernetes Jobs run on this cluster
clusters:
"""


def write(directory: Path, target: Path, *, force: bool) -> Fleet:
    """List the inventories under ``directory`` in the fleet file ``target``. The fleet's notes say what was skipped.

    Raises UsageError if there is no inventory, or if ``target`` exists and ``force`` is not set.
    """
    directory, path = Path(os.path.realpath(directory)), Path(os.path.realpath(target))
    if os.path.exists(target) and not os.path.isfile(target):
        raise UsageError(f"{target}: not a regular file", hint="specify the file to write with `-f FILE`")
    if os.path.lexists(target) and not force:
        raise UsageError(
            f"{target} already exists",
            changed="nothing was changed",
            hint="write another file with `-f FILE`, or add `--force` to replace it and discard its labels and priorities",
        )
    found, notes = discovery.search(directory, path)
    if not found:
        raise UsageError(
            "; ".join([f"{directory}: no usable inventory was found", *notes[:3]]),
            hint="specify a directory with requorum.yaml files or Ansible inventories that no other user can modify",
        )
    header = _HEADER.format(schema=fleet_file.SCHEMA, name=_scalar(names.of_fleet(path)))
    content = (header + "".join(_entries(found, directory, path.parent))).encode()
    fleet = fleet_file.parse(content, target)
    _save(path, content)
    return replace(fleet, notes=(*notes, *fleet.notes))


def _entries(found: Sequence[Found], directory: Path, base: Path) -> Iterator[str]:
    taken: set[str] = set()
    for inventory, preferred in zip(found, _preferred_names(found, directory), strict=True):
        relative = os.path.relpath(inventory.path, base)
        location = f"./{relative}" if relative.startswith("~") else relative
        for select in ("", *inventory.others):
            suffixes = itertools.chain([""], map(str, itertools.count(2)))
            name = next(name for name in (names.join(preferred, select, end) for end in suffixes) if name not in taken)
            taken.add(name)
            yield f"  - name: {_scalar(name)}\n    inventory: {_scalar(location)}\n"
            if select:
                yield f"    cluster: {_scalar(select)}\n"


def _preferred_names(found: Sequence[Found], directory: Path) -> list[str]:
    """Name each cluster as its inventory does. Where names collide, use the end of the path, and then all of it."""
    short = [names.of_inventory(inventory.path) for inventory in found]
    long = [names.of_inventory(inventory.path, inventory.path.relative_to(directory).parts) for inventory in found]
    chosen = [names.join(inventory.name) for inventory in found]
    for fallbacks in (short, long):
        counts = Counter(chosen)
        chosen = [name if name and counts[name] == 1 else other for name, other in zip(chosen, fallbacks, strict=True)]
    return chosen


def _scalar(text: str) -> str:
    return native_yaml.dump(text).splitlines()[0]


def _save(path: Path, content: bytes) -> None:
    try:
        files.write_durably(path, content, 0o644)
    except OSError as err:
        with contextlib.suppress(OSError):
            files.partial_path(path).unlink()
        raise RequorumError(f"cannot write {path}: {err.strerror}", hint="choose another path with `-f FILE`") from err
