"""Build a working snapshot from damaged dbs, data dirs and backups."""

import errno
import functools
import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import NoSource, RequorumError, UsageError
from requorum.base.runtime import private_dirs
from requorum.base.shell.shellwords import quote
from requorum.base.user_input import output_files
from requorum.features.salvage import combine, salvage_paths, salvage_summary, settling
from requorum.features.salvage.model import NothingToSalvage
from requorum.features.salvage.repair.tail import Mode
from requorum.features.salvage.reports import Salvage
from requorum.hosts import activity
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import files
from requorum.operations.hosts import HostSelection, find_binaries
from requorum.operations.support.inputs import open_inputs

__all__ = ["salvage"]

_UNCHANGED = "nothing was written"


def salvage(
    paths: Sequence[Path],
    target: Path,
    *,
    identities: Sequence[Path] = (),
    disable_auth: bool = False,
    apply_uncertain: bool = False,
    where: HostSelection | None = None,
) -> Salvage:
    """Write what survives in ``paths`` to the new snapshot ``target``, and report what is missing.

    ``paths`` are dbs, data dirs, WAL directories and backups, which are only read. ``identities`` are the age identity
    files that decrypt the backups. ``disable_auth`` turns authentication off in the snapshot. ``apply_uncertain``
    also applies the WAL entries whose outcome depends on lost keys. ``where`` has the hosts and stores, for a path
    that is ``HOST:/PATH`` or names a stored backup. If etcd's binaries are in ``where.etcd_dir`` or on PATH, a temporary
    etcd replays the entries whose outcome cannot be predicted.

    Raises UsageError if ``target`` exists or is inside an input, Refused if etcd is using an input, and NoSource if no
    db has any of etcd's records.
    """
    target = target.absolute()
    output_files.require_new_file(target)
    _require_outside(target, paths)
    with open_inputs(where, identities) as named:
        local = named.local_paths(paths, stopped=True)
        named.tell_caveats()
        inputs = salvage_paths.find(named.files, local)
        # A part of a data dir may be a link to another disk, and a db may be named without its data dir.
        dbs = [db for path in inputs.dbs for db in (path, Path(os.path.realpath(path))) if db.match("snap/db")]
        members = [db.parents[1] for db in dbs if db.match("member/snap/db")]
        _require_outside(target, [*inputs.wal_dirs, *(db.parent for db in dbs), *members])
        skipped = [f"{name}: {problem}" for name, problem in inputs.skipped.items()]
        if skipped and not inputs.dbs:
            raise RequorumError("; ".join(skipped), code="backup-not-unpacked", changed=_UNCHANGED)
        rebuild = _rebuild_command(local, inputs, target, named.where.identities)
        try:
            mode = Mode.GUESS if apply_uncertain else Mode.CERTAIN
            report = _write(inputs, target, mode, rebuild, named.where.etcd_dir, disable_auth=disable_auth)
        except NothingToSalvage as err:
            raise NoSource(
                "; ".join([f"no etcd db can be salvaged from {', '.join(map(str, paths))}: {err}", *skipped]),
                changed=_UNCHANGED,
                hint=_alternatives(inputs, rebuild),
            ) from err
        return named.shown(report)


def _alternatives(inputs: salvage_paths.Inputs, rebuild: str) -> str:
    """Return what to try if no db can be salvaged."""
    if not any(map(os.path.isdir, inputs.wal_dirs)):
        return "pass a data dir, its member/snap/db file, or a backup"
    if inputs.dbs:
        return f"add a backup or any other copy of the data, or run `{rebuild}` to try the WAL alone"
    return "add a db or backup; to try the WAL alone, copy it to DIR/member/wal and run `requorum rebuild DIR -o FILE`"


def _require_outside(target: Path, inputs: Sequence[Path]) -> None:
    if target.is_symlink():
        raise output_files.exists_error(target)
    for path in inputs:
        if path.is_dir() and any(map(path.samefile, target.resolve().parents)):
            raise UsageError(
                f"{target} is inside the input directory {path}, which must not be modified",
                hint="choose a path outside the input directories",
            )


def _rebuild_command(paths: Sequence[Path], inputs: salvage_paths.Inputs, target: Path, keys: Sequence[Path]) -> str:
    words = [f"--wal-dir={path}" if path.absolute() in inputs.wal_dirs else str(path) for path in paths]
    words += [*(f"--identity={path}" for path in keys), "-o", str(target.with_name(f"rebuilt-{target.name}"))]
    return " ".join(map(quote, ["requorum", "rebuild", *words]))


def _binaries_for(minor: str, etcd_dir: Path | None) -> Binaries:
    """Return this machine's etcd binaries. Raises RequorumError unless they are of the cluster's minor version."""
    binaries = find_binaries(etcd_dir, None)
    if minor and binaries.minor != minor:
        raise RequorumError(f"{binaries.etcd} is version {binaries.version}, and the cluster ran {minor}")
    return binaries


def _write(
    inputs: salvage_paths.Inputs, target: Path, mode: Mode, rebuild: str, etcd_dir: Path | None, *, disable_auth: bool
) -> Salvage:
    size = max((db.stat().st_size for db in inputs.dbs if db.exists()), default=0)
    try:
        with (
            private_dirs.create(".requorum-", target.parent) as directory,
            activity.transferring("salvage", size) as advance,
        ):
            built = directory / "snapshot.db"
            write = functools.partial(
                combine.combine,
                [*inputs.dbs],
                [*inputs.wal_dirs],
                with_tail=True,
                compact_gaps=True,
                mark_losses=True,
                disable_auth=disable_auth,
            )
            combined, notes = write(built, progress=advance, tail_mode=mode), list[str]()
            if settling.can_settle(combined):
                try:
                    binaries = _binaries_for(combined.etcd_version, etcd_dir)
                    again = functools.partial(write, tail_mode=Mode.PREFER_ETCD)
                    combined = settling.settle(combined, again, built, binaries) or combined
                except RequorumError as err:
                    notes.append(f"etcd could not check the last WAL entries: {err.message}")
            with built.open("rb") as file, ThreadPoolExecutor(1) as thread:  # overlap the sync with the report
                synced = thread.submit(os.fsync, file.fileno())
                report = salvage_summary.summarize(combined, inputs, target, rebuild)
                report = replace(report, notes=(*report.notes, *notes))
                synced.result()
            output_files.require_new_file(target)
            built.replace(target)
    except OSError as err:
        if err.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            raise RequorumError(
                f"cannot write {target}: {err.strerror}",
                code="no-space",
                changed=_UNCHANGED,
                hint=f"pass `-o` a path on a disk with {(2 * size >> 20) + 1} MiB or more free",
            ) from err
        raise RequorumError(
            f"the salvage failed: {err}",
            changed=_UNCHANGED,
            hint="stop etcd, copy the inputs to a healthy disk, and salvage the copies",
        ) from err
    files.fsync_dir(target.parent)
    return report
