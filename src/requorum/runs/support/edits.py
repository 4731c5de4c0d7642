"""Keep the edits that an operator makes to a configuration file after a run has rewritten it.

Both a rollback and a repeated step start from the original that the run set aside. So before either, the edit is merged
into that original. The edited file is also copied to the run's work directory, which kubelet and systemd do not read.
"""

import contextlib
import hashlib
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path

import msgspec

from requorum.base.errors import RequorumError, Unreachable
from requorum.deployments import hostfile, kinds, merging, rereading, units
from requorum.deployments.rereading import Rewritten
from requorum.hosts.system import files
from requorum.plans import configuration, correction
from requorum.plans.model import PlanMember
from requorum.runs.state import journal as journals
from requorum.runs.state.journal import KeptEdit
from requorum.runs.support.context import Context


def lift_fence(context: Context, member: PlanMember, changes: Mapping[str, str], temporary: Mapping[str, str]) -> None:
    """Write the run's settings and lift the member's fence, without losing an edit. Record what was written."""
    host, run = context.host(member), context.plan.run
    preserve(context, member)
    kinds.driver_for(member.deployment).lift_fence(host, member.deployment, run, changes, temporary)
    for file in rereading.find_rewritten(host, member.deployment, run):
        with contextlib.suppress(OSError):  # without the record, the run's changes are recognized by their values
            host.call(files.write_durably, _record_path(context, member, file), file.content)


def find(context: Context, member: PlanMember) -> list[KeptEdit]:
    """Return the edits that :func:`preserve` would keep, without changing anything."""
    return [edit for edit, _, _ in _find(context, member)]


def preserve(context: Context, member: PlanMember) -> None:
    """Copy each edited file, journal that, and merge the edit into the original. This is idempotent."""
    host = context.host(member)
    for found, file, merged in _find(context, member):
        edit = _keep_copy(context, member, found, file)
        if edit not in context.journal.edits:
            line = (journals.EDIT_KEPT, f"config/{member.name}", member.name)
            try:
                context.journal.write(*line, edit=msgspec.to_builtins(edit))
            except OSError:  # the member's data disk has failed, which must not keep its etcd from being stopped
                context.journal.write(*line, local_only=True, edit=msgspec.to_builtins(edit))
        host.call(files.write_with_metadata, file.original, merged, file.original)


def _keep_copy(context: Context, member: PlanMember, edit: KeptEdit, file: Rewritten) -> KeptEdit:
    host = context.host(member)
    try:
        host.call(files.write_durably, Path(edit.copy), file.content)
    except OSError:  # on a failed data disk; kubelet and systemd skip a name that starts with a dot
        edit = replace(edit, copy=str(file.original.with_name(f".{Path(edit.copy).name}")))
        host.call(files.write_durably, Path(edit.copy), file.content)
    return edit


def _find(context: Context, member: PlanMember) -> Iterator[tuple[KeptEdit, Rewritten, bytes]]:
    """Yield each edit with its file, and with the content that a rollback should put back."""
    host = context.host(member)
    for file in rereading.find_rewritten(host, member.deployment, context.plan.run):
        original, edited = hostfile.decode(hostfile.read(host, file.original)), hostfile.decode(file.content)
        written = _written(context, member, file, original)
        if edited in (written, original):
            continue
        merged = merging.undo_run(original, written, edited)
        is_valid = rereading.can_parse(member.deployment, file.path, hostfile.encode(merged.text))
        if not is_valid or _selects_other_data(context, member):
            merged = merging.Merged(original, complete=False)
        copy = context.work_dir(member) / f"edited-{_short_hash(file.content)}-{file.path.name}"
        edit = KeptEdit(host=member.host, path=str(file.path), copy=str(copy), in_place=merged.complete)
        yield edit, file, hostfile.encode(merged.text)


def _written(context: Context, member: PlanMember, file: Rewritten, original: str) -> str:
    """Return the text that the run wrote to a file.

    There is no record if the run was killed just after the write, an earlier release started it, or the operator
    followed the runbook.
    """
    with contextlib.suppress(OSError):
        return hostfile.decode(hostfile.read(context.host(member), _record_path(context, member, file)))
    marks = [*configuration.permanent_settings(context.plan, member).values(), "quota-backend", "QUOTA_BACKEND"]
    if member.rejoins:  # its member list is known only when it joins
        marks += ["initial-cluster", "INITIAL_CLUSTER"]
    current = hostfile.decode(file.content)
    return merging.guess_written(original, current, lambda text: any(mark in text for mark in marks))


def _selects_other_data(context: Context, member: PlanMember) -> bool:
    """Return whether the edit names another data dir, WAL dir or member.

    Such an edit is not left in place. A rollback restarts etcd, which could then create an empty cluster there.
    """
    host = context.host(member)
    try:
        deployment = units.as_edited(host, member.deployment)
        current = kinds.driver_for(deployment).read_config(host, deployment)
    except Unreachable:
        raise
    except (RequorumError, OSError):
        return True  # not known
    return correction.changed_identity(member.config, current) is not None


def _record_path(context: Context, member: PlanMember, file: Rewritten) -> Path:
    return context.work_dir(member) / f"written-{_short_hash(hostfile.encode(str(file.path)))}-{file.path.name}"


def _short_hash(raw: bytes) -> str:
    return hashlib.sha256(raw).hexdigest()[:8]
