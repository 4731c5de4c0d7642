"""Test-restore a snapshot, and compare the result with its manifest.

A snapshot is declared bad only on evidence about its own bytes. Any other failure means that it was not checked.
"""

import contextlib
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

from requorum.base.errors import RequorumError
from requorum.base.serialization.times import format_time
from requorum.etcd import versions
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile, verify
from requorum.features.backups.commands import trial_sites
from requorum.features.backups.commands.trial_sites import Site
from requorum.hosts import activity, transfer
from requorum.hosts.connection import LocalConnection
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import commands, files
from requorum.inventory.inventory import Host
from requorum.operations.hosts import ClusterAccess
from requorum.reports.backup_manifest import Manifest, Verification
from requorum.runs.workbench import stages, trial
from requorum.runs.workbench.build import Recipe


class CouldNotCheck(RequorumError):
    """The test restore could not be carried out. The snapshot may be intact."""

    default_code = "backup-not-checked"


@dataclass(frozen=True, slots=True, kw_only=True)
class Replay:
    """The number of entries to replay onto a snapshot, and a function that yields them, encoded and in batches."""

    count: int
    batches: Callable[[], Iterable[tuple[bytes, ...]]]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Snapshot:
    path: Path
    sha256: str
    facts: dbfile.DbFacts
    manifest: Manifest
    host_copy: tuple[str, Path] | None
    replay: Replay | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class _Outcome:
    problem: str = ""
    etcd_version: str = ""
    compared: tuple[str, ...] = ()


def trial_restore(
    snapshot: Path,
    manifest: Manifest,
    access: ClusterAccess | None,
    subject: Literal["spool", "store"],
    *,
    host_copy: tuple[str, Path] | None = None,
    etcd_dir: Path | None = None,
    replay: Replay | None = None,
) -> Verification:
    """Restore a local snapshot in a temporary etcd, and return whether it passed. Raises CouldNotCheck.

    This machine is tried first, with scratch space next to ``snapshot``, and then each member's host. ``host_copy`` is
    the host name and path of a copy that saves a transfer. ``manifest.files`` may still be empty.
    With ``replay``, the manifest is that of the backup which the entries lead to.
    """
    began, sha256 = time.monotonic(), ""
    try:
        sha256 = manifest.snapshot.plain_sha256 if manifest.files and not replay else files.compute_sha256(snapshot)
        facts = dbfile.read_facts(str(snapshot))
        given = _Snapshot(
            path=snapshot.absolute(), sha256=sha256, facts=facts, manifest=manifest, host_copy=host_copy, replay=replay
        )
        problem = "" if replay else _file_problem(given)
        outcome = _Outcome(problem=problem) if problem else _try_sites(given, access, etcd_dir)
    except (EtcdFileError, OSError) as err:
        if not isinstance(err, EtcdFileError) or err.cause not in ("invalid", "empty"):
            raise CouldNotCheck(f"cannot read the snapshot for its test restore: {err}") from err
        outcome = _Outcome(problem=f"the snapshot is not a valid db: {err.why}")
    return Verification(
        time=format_time(time.time()),
        seconds=round(time.monotonic() - began, 3),
        method="restore",
        subject=subject,
        passed=not outcome.problem,
        plain_sha256=sha256,
        problem=outcome.problem,
        etcd_version=outcome.etcd_version,
        compared=outcome.compared,
    )


def _file_problem(snapshot: _Snapshot) -> str:
    facts, expected = snapshot.facts, snapshot.manifest.revision
    if facts.damage and (damage := _find_damage(snapshot.path)):
        return damage
    if not facts.has_trailer:
        return "the snapshot does not end with a checksum"
    return "" if facts.revision == expected else f"the revision is {facts.revision}, but the manifest has {expected}"


def _find_damage(path: Path) -> str:
    damage = verify.verify_db(str(path)).damage
    if any(place.kind == "unreadable" for place in damage):
        raise EtcdFileError(str(path), "this machine's disk has a bad sector", "io-error")
    return f"the snapshot is damaged at byte {damage[0].offset} ({damage[0].kind})" if damage else ""


def _try_sites(snapshot: _Snapshot, access: ClusterAccess | None, etcd_dir: Path | None) -> _Outcome:
    reasons = []
    for host in (None, *_member_hosts(snapshot, access)):
        name = host.name if host else trial_sites.THIS_MACHINE
        try:
            if host and access:
                return _try_site(snapshot, trial_sites.member_site(access, host))
            return _try_site(snapshot, trial_sites.local_site(access, etcd_dir))
        except (RequorumError, commands.ProgramError, OSError) as err:
            reasons.append(f"{name}: {str(err).removeprefix(f'{name}: ')}")
    if damage := _find_damage(snapshot.path):
        return _Outcome(problem=damage)
    raise CouldNotCheck(
        f"cannot run a test restore: {'; '.join(reasons)}",
        hint=f"a test restore needs etcd {versions.minor_of(snapshot.manifest.etcd_version)} and free space, on this "
        "machine (`--etcd-dir DIR`, `--spool-dir DIR`) or on a member in the inventory",
    )


def _member_hosts(snapshot: _Snapshot, access: ClusterAccess | None) -> list[Host]:
    """Return the members' hosts, starting with the one that supplied the snapshot, which was probably a follower."""
    manifest = snapshot.manifest
    first = snapshot.host_copy or [member.host for member in manifest.members if member.name == manifest.source]
    hosts = [host for host in access.inventory.hosts if "etcd" in host.roles] if access else []
    others = [host for host in hosts if host.etcd.supervised or not host.address.local]
    return sorted(others, key=lambda host: host.name not in first)


def _try_site(snapshot: _Snapshot, site: Site) -> _Outcome:
    size, wanted = snapshot.facts.file_size, snapshot.manifest.etcd_version
    if isinstance(site.etcd, Binaries):
        _require_compatible(site.etcd.version, wanted)
    if snapshot.replay:
        size = 2 * max(size, snapshot.manifest.snapshot.plain_size)
        if not site.host.has_python:
            raise RequorumError("a replay needs python3")
    trial_sites.require_memory(site, size)
    path = _existing_copy(snapshot, site)
    parents = [snapshot.path.parent] if site.host.local else site.directories
    parent = trial_sites.choose_directory(site, parents, size if path else 2 * size)
    with trial.scratch_directory(site.host, parent) as scratch:
        binaries = site.binaries(scratch)
        _require_compatible(binaries.version, wanted)
        path = path or _upload(snapshot, site, scratch / "snapshot")
        try:
            outcome = _restore_and_compare(snapshot, site, binaries, path, scratch)
        except trial.Crashed as err:
            outcome = _Outcome(problem=err.message, etcd_version=binaries.version)
    is_older = versions.parse(binaries.version) < versions.parse(wanted)
    if outcome.problem and (is_older or binaries.minor != versions.minor_of(wanted)):
        raise RequorumError(f"{outcome.problem}, possibly because etcd {binaries.version} was used instead of {wanted}")
    return outcome


def _restore_and_compare(snapshot: _Snapshot, site: Site, binaries: Binaries, path: Path, scratch: Path) -> _Outcome:
    facts, manifest = snapshot.facts, snapshot.manifest
    if replay := snapshot.replay:
        recipe = Recipe(db=str(path), parts=(), revision=None, exact=False, saved_snapshot=True)
        path = scratch / "replayed.db"
        built = stages.build_in_stages(site.host, recipe, replay.batches(), replay.count, path, binaries, in_full=True)
        if built.revision != manifest.revision:
            problem = f"the replay reaches revision {built.revision}, but the manifest has {manifest.revision}"
            return _Outcome(problem=problem, etcd_version=binaries.version)
        # The entries may have turned authentication on.
        facts = replace(
            facts,
            revision=built.revision,
            compact_revision=manifest.compact_revision,
            file_size=built.size,
            auth_enabled=True,
        )
    return _compare(trial.restore_and_query(site.host, binaries, path, facts, scratch), manifest, binaries.version)


def _require_compatible(version: str, wanted: str) -> None:
    """Accept the backup's minor version, and the next one, which a cluster runs after an upgrade."""
    major, minor = versions.parse(version)[:2]
    if versions.parse(versions.minor_of(wanted)) not in ((major, minor), (major, minor - 1)):
        raise RequorumError(f"etcd is version {version}, but the backup is from {wanted}")


def _existing_copy(snapshot: _Snapshot, site: Site) -> Path | None:
    if site.host.local:
        return snapshot.path
    if snapshot.host_copy and snapshot.host_copy[0] == site.host.name:
        with contextlib.suppress(OSError):
            if site.host.call(files.compute_sha256, snapshot.host_copy[1]) == snapshot.sha256:
                return snapshot.host_copy[1]
    return None


def _upload(snapshot: _Snapshot, site: Site, target: Path) -> Path:
    sent = 0
    with activity.transferring(f"copy to {site.host.name}", snapshot.facts.file_size) as advance:

        def report(_host: str, done: int, _total: int) -> None:
            nonlocal sent
            advance(done - sent)
            sent = done

        transfer.copy(LocalConnection(), str(snapshot.path), [(site.host, str(target))], snapshot.sha256, report)
    return target


def _compare(contents: trial.Contents, manifest: Manifest, version: str) -> _Outcome:
    pairs = {"keys": (contents.keys, manifest.keys), "hash": (contents.hash, manifest.hash)}
    if contents.compact_revision != max(manifest.compact_revision, 0):
        del pairs["hash"]  # the hashes cover different ranges of revisions
    known = {name: pair for name, pair in pairs.items() if None not in pair}
    problems = [
        f"the restored {'key count' if name == 'keys' else name} is {actual}, but the manifest has {expected}"
        for name, (actual, expected) in known.items()
        if actual != expected
    ]
    return _Outcome(problem="; ".join(problems), etcd_version=version, compared=("revision", *known))
