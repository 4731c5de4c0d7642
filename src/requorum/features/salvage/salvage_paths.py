"""Find the dbs and WALs in the paths that ``requorum salvage`` was given."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from requorum.base.errors import Refused, UsageError
from requorum.deployments.distributions import detect
from requorum.etcd import datadir
from requorum.etcd.faults import EtcdFileError
from requorum.hosts.connection import LocalConnection
from requorum.hosts.location import origin_of
from requorum.hosts.system import processes
from requorum.survey.datafiles.failures import NotUnpacked
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.readers import backups


@dataclass
class Inputs:
    """The readable paths of dbs and WALs, each with its name for display, and the problem with each skipped name."""

    dbs: dict[Path, str] = field(default_factory=dict)
    wal_dirs: dict[Path, str] = field(default_factory=dict)
    skipped: dict[str, str] = field(default_factory=dict)


def find(files: DataFiles, paths: Sequence[Path]) -> Inputs:
    """Locate and unpack the inputs. Raises UsageError if a path is unreadable, and Refused if etcd is using one."""
    inputs, plain = Inputs(), [path for path in paths if origin_of(str(path)) != "stored-backup"]
    for path in plain:
        _require_readable(path)
    contents = detect.expand_copy(plain)
    found = [*contents.paths, *contents.fallback, *contents.backups]
    for position, path in enumerate(paths):
        if path not in plain:
            found.insert(position, path)  # the order breaks ties between dbs
    for path in dict.fromkeys(found):
        if path.is_dir():
            _add_directory(files, inputs, path)
        else:
            _add_file(files, inputs, path)
    return inputs


def _require_readable(path: Path) -> None:
    try:
        os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))
    except OSError as err:
        raise UsageError(
            f"{path}: {err.strerror}",
            hint="pass a db, data dir or backup that this user can read, or HOST:/PATH for one on a host",
        ) from err


def _require_stopped(path: Path) -> None:
    if holders := processes.find_holders([path]):
        raise Refused(
            f"{path} is in use by a running process (pid {', '.join(str(holder.pid) for holder in holders)})",
            code="member-running",
            changed="nothing was written",
            hint="if etcd still serves, run `etcdctl snapshot save` and pass that file; otherwise stop etcd first",
        )


def _add_directory(files: DataFiles, inputs: Inputs, path: Path) -> None:
    try:
        kind, inner = datadir.kind_of(str(path)), datadir.member_dir_name(str(path))
    except EtcdFileError as err:
        listed = [Path(file.path) for listing in backups.list_backups([str(path)]) for file in listing.files]
        if not listed or any(file.match("snap/db") and file.parent != path for file in listed):
            raise UsageError(str(err), hint="pass each db, data dir or backup by its own path") from err
        for file in listed:
            _add_file(files, inputs, file)
        return
    _require_stopped(path)
    if kind == "wal dir":
        inputs.wal_dirs[path] = str(path)
        return
    _require_readable(path / inner)
    layout = datadir.layout_of(str(path), inner=inner)
    for db in (Path(layout.db), *sorted(Path(layout.snap_dir).glob("*.snap.db"))):
        inputs.dbs[db] = str(db)
    inputs.wal_dirs[Path(layout.wal_dir)] = layout.wal_dir
    for part in (layout.snap_dir, layout.db, layout.wal_dir):
        if os.path.exists(part):
            _require_readable(Path(part))


def _add_file(files: DataFiles, inputs: Inputs, path: Path) -> None:
    if not path.is_file() and origin_of(str(path)) != "stored-backup":
        raise UsageError(f"{path} is not a regular file", hint="copy its contents to a file, and pass that")
    if path.resolve().match("snap/db"):
        _require_stopped(path.resolve().parent)
    try:
        contents = files.contents(LocalConnection(), str(path))
    except NotUnpacked as err:
        inputs.skipped[str(path)] = str(err.cause)
        return
    if not contents:
        inputs.dbs[path] = str(path)
    for name, content in contents.items():
        if content.has_db:
            inputs.dbs[Path(content.layout.db)] = name
        if content.has_wal:
            inputs.wal_dirs[Path(content.layout.wal_dir)] = f"{name}#wal"
        if content.packing.skipped:
            problems = "; ".join(content.packing.skipped)
            inputs.skipped[f"a part of {name}"] = f"{problems}; extract the archive, and pass its contents"
