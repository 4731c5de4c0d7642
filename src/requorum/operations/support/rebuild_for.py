"""Turn a rebuilt snapshot into the backup that a Kubernetes distribution's own restore expects."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import Refused, UsageError
from requorum.deployments.distributions import detect
from requorum.deployments.distributions.model import DEFAULT_ROOTS, TITLES, Inputs, Output
from requorum.deployments.distributions.restores import RESTORES
from requorum.etcd.versions import minor_of
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import files
from requorum.reports.rebuild import DistributionRestore
from requorum.runs.workbench import bump
from requorum.runs.workbench.build import BuiltSnapshot
from requorum.survey.evidence.model import Survey
from requorum.survey.evidence.revision_bumps import MIN_BUMP
from requorum.verdict.model import Source


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """The distribution to build for, its top directory on the servers, the input paths and the path to create."""

    name: str
    root: str
    dirs: tuple[Path, ...]
    target: Path


def check_request(name: str, root: str, dirs: Sequence[Path], target: Path) -> Request | None:
    """Return the validated request, or None if ``name`` is empty. Raises UsageError if the arguments conflict."""
    if root and (name not in DEFAULT_ROOTS or not root.startswith("/")):
        raise UsageError("--distribution-dir needs an absolute path, and --for with k3s, rke2 or k0s")
    if not name:
        return None
    if name not in RESTORES:
        raise UsageError(f"unknown distribution {name!r}", hint=f"use one of {', '.join(RESTORES)}")
    if RESTORES[name].unzips and target.name.endswith(".zip"):
        raise UsageError(f"{TITLES[name]} would try to unzip {target}", hint="choose a name that does not end in .zip")
    if not root and name in ("k3s", "rke2") and (recorded := detect.recorded_installation(dirs)):
        if recorded.name not in ("", name):
            raise UsageError(
                f"the data is from {recorded.root}, the directory of {TITLES[recorded.name]}",
                hint=f"use `--for {recorded.name}`, or name the right directory with `--distribution-dir DIR`",
            )
        root = str(recorded.root)
    paths = tuple(path.absolute() for path in dirs)
    return Request(name=name, root=root.rstrip("/") or DEFAULT_ROOTS.get(name, ""), dirs=paths, target=target)


def require_same_version(survey: Survey, source: Source, binaries: Binaries) -> None:
    """Raise Refused if the binaries would convert a backup to a version that the distribution may not read.

    If any member has a db, the verdict has already checked the binaries against it.
    """
    if any(member.readable_db for member in survey.members):
        return
    for snapshot in survey.snapshots:
        written = minor_of(snapshot.readable_db.cluster_version) if snapshot.readable_db else ""
        if snapshot.path == source.db and written not in ("", "3.0", binaries.minor):  # 3.0: not yet negotiated
            raise Refused(
                f"{snapshot.path} was written by etcd {written}, but the binaries are {binaries.version}",
                code="version-mismatch",
                hint=f"pass the binaries of etcd {written} with `--etcd-dir DIR`",
            )


def write(
    request: Request, built: BuiltSnapshot, source: Source, survey: Survey, binaries: Binaries
) -> tuple[BuiltSnapshot, DistributionRestore]:
    """Bump and package a snapshot that is in a private scratch directory, and move the result to the target.

    The revision is bumped even if no write is lost, because the servers may have run since their disks were copied.
    ``binaries`` is accepted for compatibility, and is not used.
    """
    scratch, restore = Path(built.path).parent, RESTORES[request.name]
    amount = max(source.bump, MIN_BUMP + max(survey.seen_revision - built.revision, 0))
    bumped = bump.apply(built, amount, scratch / "bump")
    inputs = Inputs(paths=request.dirs, backup=Path(source.db) if source.from_snapshot else None)
    staged = scratch / "package"
    file = restore.package(Path(bumped.path), staged, inputs)
    with file.open("rb") as content:
        os.fsync(content.fileno())
    files.fsync_dir(file.parent)
    output = Output(
        file=request.target / file.relative_to(staged), sha256=files.compute_sha256(file), root=request.root
    )
    written = replace(bumped, path=str(output.file), sha256=output.sha256, size=file.stat().st_size)
    files.rename_durably(staged, request.target)
    return written, DistributionRestore(
        distribution=request.name,
        path=str(request.target),
        bump=bumped.revision - built.revision,
        steps=restore.steps(output),
    )
