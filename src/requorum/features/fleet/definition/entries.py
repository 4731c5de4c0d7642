"""Turn the ``clusters`` list of a fleet file into clusters, and find the inventories that its globs match."""

import fnmatch
import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import Refused, UsageError
from requorum.base.messages.long_lists import abridged
from requorum.base.user_input import input_files, times_and_names
from requorum.base.user_input.label_selectors import LABEL_KEY
from requorum.features.fleet.definition import names
from requorum.features.fleet.model import Cluster
from requorum.inventory import limits, owners
from requorum.inventory.ansible import static
from requorum.inventory.ansible.directories import Lister
from requorum.inventory.fields import Field

WILDCARD = re.compile(r"[*?\[]")
_NOT_INVENTORIES = (*static.VARS_DIRECTORIES, "lost+found")
_EXAMPLE = "list inventories or globs, as in `clusters: [sites/*/requorum.yaml]`"
_Matches = dict[tuple[Path, str], tuple[Field, Cluster]]
"""Each cluster that a glob matches, with the glob's entry, by inventory and ``--cluster`` value."""


def clusters(section: Field, fleet_path: Path) -> tuple[Cluster, ...]:
    """Return the clusters by priority, and then in the order of the file. Raises Invalid for a bad entry."""
    entries = section.entries(_EXAMPLE)
    if not entries:
        raise section.invalid("at least one cluster is required", _EXAMPLE)
    limits.FLEET_CLUSTERS.check(len(entries))
    found = sorted(_expand([_as_mapping(entry) for entry in entries], fleet_path), key=lambda pair: pair[0].keys)
    limits.FLEET_CLUSTERS.check(len(found))
    by_name: dict[str, Cluster] = {}
    for entry, cluster in found:
        if (first := by_name.setdefault(cluster.name, cluster)) is not cluster:
            raise entry.invalid(
                f"two clusters are named {cluster.name!r}: {first.inventory} and {cluster.inventory}",
                "remove one, or list it as {inventory: PATH, name: NAME} with another name",
            )
    ordered = sorted(by_name.values(), key=lambda cluster: -cluster.priority)
    return tuple(replace(cluster, root=fleet_path.parent) for cluster in ordered)


def patterns(section: Field) -> tuple[str, ...]:
    """Return the entries' paths that contain a wildcard."""
    paths = (_as_mapping(entry)["inventory"].name() for entry in section.entries(_EXAMPLE))
    return tuple(filter(WILDCARD.search, paths))


def duplicate_notes(listed: Sequence[Cluster]) -> tuple[str, ...]:
    """Return a note for each inventory that is listed under several names."""
    groups: dict[tuple[str, str], list[str]] = {}
    for cluster in listed:
        groups.setdefault((os.path.realpath(cluster.inventory), cluster.select), []).append(cluster.name)
    return tuple(
        f"these clusters have the same inventory: {abridged(group)}" for group in groups.values() if len(group) > 1
    )


def _as_mapping(entry: Field) -> Field:
    if not isinstance(entry.value, dict):
        entry = Field({"inventory": entry.name()}, entry.keys)
    entry.allow("inventory", "name", "cluster", "labels", "priority", "management")
    if not entry["inventory"].name().strip():
        raise entry.invalid("an entry must have an `inventory`", _EXAMPLE)
    return entry


def _expand(entries: Sequence[Field], fleet_path: Path) -> Iterator[tuple[Field, Cluster]]:
    """Yield each cluster with its entry. An entry with a plain path refines what the globs set for that path."""
    matches: _Matches = {}
    plain: list[tuple[Field, Path]] = []
    lister = Lister()
    for entry in entries:
        path = Path(os.path.expanduser(entry["inventory"].name()))
        if WILDCARD.search(entry["inventory"].name()) and not os.path.lexists(fleet_path.parent / path):
            for cluster in _glob(entry, path, fleet_path, lister, matches):
                matches[cluster.inventory, cluster.select] = entry, cluster
        else:
            plain.append((entry, _normalize_path(fleet_path.parent / path)))
    listed = [(entry, _cluster(entry, path, names.of_inventory(path), matches)) for entry, path in plain]
    yield from listed
    for _, cluster in listed:
        matches.pop((cluster.inventory, cluster.select), None)
    for entry, cluster in matches.values():
        yield entry, replace(cluster, error=cluster.error or _distrust(cluster.inventory, fleet_path))


def _glob(entry: Field, pattern: Path, fleet_path: Path, lister: Lister, matches: _Matches) -> list[Cluster]:
    """Return a glob's clusters. If it has none, return an unusable one that is named after the glob."""
    if not entry["name"].unset:
        raise entry["name"].invalid("a glob cannot have a name", "add an entry with the cluster's path and its name")
    text = entry["inventory"].name()
    try:
        inventories = _inventories(pattern, fleet_path, lister)
    except UsageError as err:
        return [replace(_cluster(entry, fleet_path.parent / pattern, text, matches), error=err)]
    return [replace(_cluster(entry, path, name, matches), glob=text) for path, name in inventories.items()]


def _inventories(pattern: Path, fleet_path: Path, lister: Lister) -> dict[Path, str]:
    matched = _expand_glob(fleet_path.parent, pattern, lister)
    inventories = {path: name for path, name in matched.items() if os.path.realpath(path) != str(fleet_path)}
    if not inventories:
        raise UsageError(
            f"{fleet_path}: no inventory matches {str(pattern)[:200]!r}",
            hint=f"correct or remove the entry; paths are relative to {fleet_path.parent}",
        )
    return inventories


def _cluster(entry: Field, inventory: Path, default_name: str, matches: _Matches) -> Cluster:
    select = names.parse(entry["cluster"])
    _, main = matches.get((inventory, ""), (entry, Cluster(name=default_name, inventory=inventory)))
    _, base = matches.get((inventory, select), (entry, replace(main, name=names.join(main.name, select))))
    return Cluster(
        name=names.parse(entry["name"]) or base.name,
        inventory=inventory,
        select=select,
        labels=base.labels | _labels(entry["labels"]),
        priority=base.priority if entry["priority"].unset else _priority(entry["priority"]),
        management=base.management if entry["management"].unset else entry["management"].boolean(),
    )


def _priority(field: Field) -> int:
    if abs(priority := field.integer()) > 10**9:
        raise field.invalid("the priority must be between -1000000000 and 1000000000")
    return priority


def _labels(section: Field) -> dict[str, str]:
    labels = section.named_entries()
    limits.FLEET_LABELS.check(len(labels))
    for key, label in labels.items():
        if not LABEL_KEY.fullmatch(key):
            raise label.invalid(
                "a label's key must consist of letters, digits, hyphens, underscores, periods and slashes",
                "write labels as {site: berlin}, with a space after the colon",
            )
        if max(len(key), len(label.text())) > names.MAX_LENGTH:
            raise label.invalid(f"a label's key or value cannot be longer than {names.MAX_LENGTH} characters")
        if problem := times_and_names.pasting_problem(label.text().strip()):
            raise label.invalid(problem)
    # A label may be an unquoted boolean, which `name` rejects unless it is converted to text first.
    return {key: Field(label.text().strip(), label.keys).name() for key, label in labels.items()}


def _distrust(inventory: Path, fleet_path: Path) -> Refused | UsageError | None:
    try:
        reason = distrust_reason(inventory)
    except UsageError as err:
        return err
    if reason:
        return Refused(
            f"{fleet_path}: a glob matches {inventory}, but {reason}; an untrusted inventory can run commands on this "
            "machine",
            code="inventory-not-trusted",
            changed="nothing was changed",
            hint="review the inventory; if you trust it, add its path to `clusters`, or correct the owner and mode",
        )
    return None


def _expand_glob(directory: Path, pattern: Path, lister: Lister) -> dict[Path, str]:
    """Return each match of ``pattern`` in ``directory``, with a cluster name made of what the wildcards matched.

    Python's ``glob`` has no limits, and it ignores unreadable directories, whose clusters would silently leave the
    fleet.
    """
    if len(pattern.parts) > input_files.MAX_DEPTH:
        raise input_files.OverLimit(f"a glob is {input_files.TOO_DEEP}")
    parts = (*pattern.parts, "*") if pattern.name == "**" else pattern.parts
    matches = _matches(directory, parts, (), lister)
    return {
        _normalize_path(path): names.of_inventory(_normalize_path(path), words)
        for path, words in matches
        if pattern.name != "**" or not os.path.isdir(path)
    }


def _normalize_path(path: Path) -> Path:
    """Remove ``..`` from an absolute path. A final symbolic link stays, as Ansible reads the group_vars next to it."""
    return Path(os.path.normpath(Path(os.path.realpath(path.parent), path.name))) if ".." in path.parts else path


def is_searched(path: Path) -> bool:
    """Return whether a file or directory could hold an inventory, judging by its name."""
    return not path.name.startswith(".") and not path.name.endswith("~") and path.name not in _NOT_INVENTORIES


def distrust_reason(path: Path) -> str:
    """Return how another user could modify or create an inventory, or an empty string if no other user could."""
    existing = dict.fromkeys(
        next(filter(os.path.exists, (start, *start.parents))) for start in (path, Path(os.path.realpath(path)))
    )
    inside = filter(os.path.exists, Lister().walk(path, is_searched)) if os.path.isdir(path) else ()
    return next(filter(None, map(owners.distrust_reason, (*existing, *inside))), "")


def _matches(
    path: Path, parts: tuple[str, ...], words: tuple[str, ...], lister: Lister
) -> Iterator[tuple[Path, tuple[str, ...]]]:
    if not _may_exist(path):
        return
    if len(words) > input_files.MAX_DEPTH:
        raise input_files.OverLimit(f"directories are {input_files.TOO_DEEP}")
    if not parts:
        yield path, words
    elif not WILDCARD.search(parts[0]):
        yield from _matches(path / parts[0], parts[1:], words, lister)
    elif not os.path.isfile(path):
        recursive = parts[0] == "**"
        if recursive:
            yield from _matches(path, parts[1:], words, lister)
        for child in filter(is_searched, (path / name for name in fnmatch.filter(lister.names(path), parts[0]))):
            if not recursive or _is_subdirectory(child):
                yield from _matches(child, parts if recursive else parts[1:], (*words, child.name), lister)


def _is_subdirectory(path: Path) -> bool:
    """Return whether ``path`` is a directory, and not a symbolic link back to one of its parents."""
    return os.path.isdir(path) and not (os.path.islink(path) and any(map(path.samefile, path.parents)))


def _may_exist(path: Path) -> bool:
    try:
        path.lstat()
    except OSError as err:
        return not isinstance(err, FileNotFoundError | NotADirectoryError)
    return True
