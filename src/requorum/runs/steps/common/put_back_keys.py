"""Put back a host's certificates and keys from a stored backup.

Invariants: a path holds either its old file or the whole new one, with its owner and mode. An old file is linked to
``PATH.requorum-RUN`` before it is replaced, and stays there until a rollback or a cleanup.
"""

import hashlib
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell import shellwords
from requorum.base.shell.shellwords import Line, comment, line
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, ownership
from requorum.plans.model import Plan, PlanHost
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType
from requorum.survey.evidence.key_files import KeyFile
from requorum.survey.evidence.stores import cluster_in, id_in


@dataclass(frozen=True, slots=True, kw_only=True)
class KeysPutBack:
    """The paths that were written."""

    paths: tuple[str, ...] = ()


def _files_of(plan: Plan, host: str) -> list[KeyFile]:
    return [file for file in plan.key_files if file.host == host]


def runbook_lines(plan: Plan, host: PlanHost) -> tuple[Line, ...]:
    lines = []
    origins = [(file.backup, file.entry.partition("/")[0]) for file in _files_of(plan, host.name) if file.backup]
    for backup, saved_host in dict.fromkeys(origins):
        name, backup_id = cluster_in(backup), id_in(backup)
        get = shellwords.requorum("backup", "get", backup_id, backup_id, "--cluster", name)
        lines.append(
            comment(f"run `{get}` on your machine, and copy only {backup_id}/secrets/{saved_host} to this host")
        )
    for file in _files_of(plan, host.name):
        owner = file.owner
        options = ["-m", f"{owner.mode:o}"]
        options += ["-o", owner.user or str(owner.uid)] if owner.user or owner.uid >= 0 else []
        options += ["-g", owner.group or str(owner.gid)] if owner.group or owner.gid >= 0 else []
        if file.replaces:
            lines.append(line("mv", "-n", file.path, files.aside_path(Path(file.path), plan.run)))
        lines.append(
            line(
                "install",
                *options,
                f"{file.backup.partition('/')[2]}/secrets/{file.entry}" if file.sha256 else "-d",
                file.path,
            )
        )
    return tuple(lines)


def do(context: Context, host: PlanHost) -> KeysPutBack:
    """Create the directories and write the files. The backup is opened only if a file is not in place yet."""
    connection, run, planned = context.connections[host.name], context.plan.run, _files_of(context.plan, host.name)
    for file in planned if context.fresh else ():  # after a resume, an earlier attempt may have written the file
        if file.sha256 and _digest(connection, Path(file.path)) == file.sha256:
            connection.call(files.keep_original, Path(file.path), run)  # someone else did, so a rollback leaves it
    for file in planned:
        path = Path(file.path)
        if not file.sha256:
            connection.call(files.make_dir, path)
            connection.call(ownership.set_owner, path, file.owner)
        elif _is_due(connection, file):
            staged = _staged_path(path, run)
            connection.call(files.write_durably, staged, _content(context, file))
            connection.call(ownership.set_owner, staged, file.owner)
            connection.call(files.keep_original, path, run)
            connection.call(files.replace_durably, staged, path)
    return KeysPutBack(paths=tuple(file.path for file in planned if file.sha256))


def require_possible(context: Context, host: PlanHost) -> None:
    """Raise the RequorumError that :func:`do` would raise for a file in the way, or a backup that it cannot open."""
    for file in _files_of(context.plan, host.name):
        if file.sha256 and _is_due(context.connections[host.name], file):
            _content(context, file)


def _is_due(connection: Connection, file: KeyFile) -> bool:
    """Return whether a file is not in place yet. Raises RequorumError if it would replace one that the plan lacks."""
    current = _digest(connection, Path(file.path))
    if current not in ("", file.sha256) and not file.replaces:
        raise RequorumError(
            f"{file.path} was missing when the run was planned, and is now another file than the backup's",
            hint="to use the backup's, move that file away and resume; to keep it, roll back and start again",
        )
    return current != file.sha256


def undo(context: Context, host: PlanHost) -> None:
    """Return each path to its old file, or to none. A file that someone has written since is kept."""
    connection, run = context.connections[host.name], context.plan.run
    for file in reversed(_files_of(context.plan, host.name)):
        path = Path(file.path)
        if not file.sha256:
            connection.call(files.remove_if_empty, path)
            continue
        _remove_staged(connection, path, run)
        current, original = _digest(connection, path), _digest(connection, files.aside_path(path, run))
        if not original:
            if current == file.sha256 and not file.replaces:
                connection.call(files.remove_created, path)
        elif original == current:  # both are links to one file, which a rename would leave as they are
            connection.call(files.remove_created, files.aside_path(path, run))
        else:
            if current not in ("", file.sha256):
                connection.call(files.replace_durably, path, _newer_path(path, run))
            connection.call(files.restore_original, path, run)


def remove_set_aside(connection: Connection, plan: Plan, host: str) -> None:
    """Delete the files that a run replaced on a host."""
    for path in (Path(file.path) for file in _files_of(plan, host) if file.sha256):
        _remove_staged(connection, path, plan.run)
        for kept in (files.aside_path(path, plan.run), _newer_path(path, plan.run)):
            connection.call(files.remove_created, kept)


def _staged_path(path: Path, run: str) -> Path:
    return files.aside_path(path, f"{run}-new")


def _newer_path(path: Path, run: str) -> Path:
    return files.aside_path(path, f"{run}-rolled-back")


def _remove_staged(connection: Connection, path: Path, run: str) -> None:
    for staged in (files.partial_path(_staged_path(path, run)), _staged_path(path, run)):
        connection.call(files.remove_created, staged)


def _digest(connection: Connection, path: Path) -> str:
    """Return a file's SHA-256, or an empty string if there is none."""
    return connection.call(files.compute_sha256, path) if connection.call(files.check_exists, path) else ""


def _content(context: Context, file: KeyFile) -> bytes:
    saved = context.files.secrets(file.backup).get(file.entry)
    if saved is None or saved.raw is None or hashlib.sha256(saved.raw).hexdigest() != file.sha256:
        raise RequorumError(f"{file.entry} in the backup {file.backup} is not the file that was planned")
    return saved.raw


STEP = StepType(
    kind="put back keys",
    description="puts back a host's certificates and keys from a stored backup, and sets aside any that they replace",
    runbook_lines=runbook_lines,
    do=do,
    result=KeysPutBack,
    undo=undo,
    undo_title="remove the certificates and keys that were put back",
    sequential=True,  # hosts can share a file system
    undo_sequential=True,
)
