"""Set containerd's state aside, and import its images again from the blobs in that state. This runs on the host.

Invariants:

1. The old state is only renamed, each part within its own directory, because that may be a mount point.
2. The db with the images' names is renamed last. With a new db, containerd would delete the blobs as unused.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Sequence
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.hosts.system import commands, cri, files, tar_files
from requorum.hosts.timeouts import time_limit
from requorum.survey.readers import containerd_state

IMPORT_SECONDS = 900.0
STATE = (
    "io.containerd.snapshotter.v1.*/snapshots",
    "io.containerd.snapshotter.v1.*/metadata.db",
    containerd_state.BLOBS,
    containerd_state.METADATA,
)
"""The parts of containerd's state, in the order in which they are set aside."""
_INDEX_TYPE = "application/vnd.oci.image.index.v1+json"
_MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json"


def kept(root: str, part: str, run: str) -> Path:
    """Return where a run keeps a part of the old state."""
    return files.aside_path(Path(root, part), run)


@time_limit(IMPORT_SECONDS)
def remove_containers(socket: str) -> None:
    """Stop Kubernetes' containers, which containerd is about to forget. Raises RequorumError if it runs others too."""
    if cri.diagnose_runtime(socket):
        return
    ctr = _ctr(socket)
    for namespace in cri.query(socket, [*ctr, "namespaces", "list", "--quiet"]).split():
        if namespace != "k8s.io" and cri.query(socket, [*_ctr(socket, namespace), "tasks", "list", "--quiet"]).strip():
            raise RequorumError(
                f"containerd also runs containers in the namespace {namespace}", hint="stop those, and resume the run"
            )
    if crictl := commands.find_executable("crictl", cri.SEARCH_DIRS):
        with contextlib.suppress(commands.ProgramError):  # unlike ctr, it also releases the pods' addresses
            commands.run([crictl, f"--runtime-endpoint=unix://{socket}", "rmp", "--all", "--force"], seconds=300.0)
    for task in cri.query(socket, [*ctr, "tasks", "list", "--quiet"]).split():
        with contextlib.suppress(RequorumError):  # the CRI plugin deletes a task that has exited
            cri.query(socket, [*ctr, "tasks", "delete", "--force", task])
    if left := cri.query(socket, [*ctr, "tasks", "list", "--quiet"]).split():
        raise RequorumError(f"container {left[0][:12]} did not stop", hint="reboot the host, and resume the run")


def _ctr(socket: str, namespace: str = "k8s.io") -> list[str]:
    if not (argv := cri.ctr_argv(socket, namespace)):
        raise RequorumError("containerd's ctr is not on the host", hint="install it, and resume the run")
    return argv


@time_limit(IMPORT_SECONDS)
def set_aside(root: str, run: str) -> None:
    """Rename the state of a stopped containerd."""
    Path(root, containerd_state.METADATA).touch(0o600)  # its new name shows that everything was renamed
    for path in (path for part in STATE for path in sorted(Path(root).glob(part))):
        if files.aside_path(path, run).exists():  # a boot has started containerd since an interrupted attempt
            files.remove_created(path)
        else:
            files.rename_durably(path, files.aside_path(path, run))


def _old_state(root: str, run: str) -> list[Path]:
    return [path for part in STATE for path in sorted(Path(root).glob(files.aside_path(Path(part), run).as_posix()))]


def has_old_state(root: str, run: str) -> bool:
    """Return whether a run has set any part of the state aside."""
    return bool(_old_state(root, run))


@time_limit(IMPORT_SECONDS)
def put_back(root: str, run: str) -> None:
    """Replace the state of a stopped containerd with the one that was set aside."""
    for path in reversed(_old_state(root, run)):
        original = path.with_name(path.name.rpartition(".requorum-")[0])
        files.remove_created(original)
        files.rename_durably(path, original)


@time_limit(IMPORT_SECONDS)
def remove_old_state(root: str, run: str) -> None:
    """Delete the state that was set aside."""
    for path in (*_old_state(root, run), archive_path(root, run)):
        files.remove_created(path)


@time_limit(2 * IMPORT_SECONDS)
def import_from(root: str, run: str, socket: str, namespace: str, digest: str, names: Sequence[str]) -> str:
    """Import an image from the old blobs. Return why that failed, or an empty string. containerd verifies each blob."""
    blobs, archive = kept(root, containerd_state.BLOBS, run), archive_path(root, run)
    document = containerd_state.read_json(blobs, digest)
    if not document:
        return "its manifest is missing or damaged"
    target = {
        "mediaType": document.get("mediaType") or (_INDEX_TYPE if "manifests" in document else _MANIFEST_TYPE),
        "digest": digest,
        "size": containerd_state.blob_path(blobs, digest).stat().st_size,
    }
    named = [{**target, "annotations": {"io.containerd.image.name": name}} for name in names]
    layout = {"oci-layout": {"imageLayoutVersion": "1.0.0"}, "index.json": {"schemaVersion": 2, "manifests": named}}
    members: list[tuple[str, bytes | Path]] = [(name, json.dumps(content).encode()) for name, content in layout.items()]
    for blob in containerd_state.blobs_of(blobs, digest):
        members.append((f"blobs/{blob.replace(':', '/')}", containerd_state.blob_path(blobs, blob)))
    try:
        tar_files.write(archive, members)
    except OSError as err:
        files.remove_created(archive)
        return err.strerror or str(err)
    return import_archive(archive, socket, namespace, names)


def archive_path(root: str, run: str) -> Path:
    """Return where an image is kept while it is imported or exported."""
    return Path(root, f"requorum-{run}.tar")


@time_limit(2 * IMPORT_SECONDS)
def import_archive(archive: Path, socket: str, namespace: str, names: Sequence[str]) -> str:
    """Import and delete an archive with the images ``names``. Return why that failed, or an empty string.

    The CRI plugin unpacks an image when it is first used, with its own snapshotter.
    """
    ctr = _ctr(socket, namespace)
    try:
        commands.run([*ctr, "images", "import", "--no-unpack", archive], seconds=IMPORT_SECONDS)
        rows = [cri.query(socket, [*ctr, "images", "check", f"name=={name}"]).split() for name in names[:1]]
        problem = "" if all("complete" in row for row in rows) else "some of its blobs are missing or damaged"
    except commands.ProgramError as err:
        problem = commands.last_line(err.detail) or err.outcome
    finally:
        files.remove_created(archive)
    if problem:  # kubelet would not pull an image that has a name
        cri.query(socket, [*ctr, "images", "remove", *names])
    return problem


@time_limit(2 * IMPORT_SECONDS)
def export(socket: str, name: str, archive: Path) -> str:
    """Write an image to an archive, and return its SHA-256. It is empty if the host cannot supply the image."""
    if cri.is_socket_closed(socket):
        return ""
    try:
        commands.run([*_ctr(socket), "images", "export", archive, name], seconds=IMPORT_SECONDS)
    except RequorumError:
        files.remove_created(archive)
        return ""
    return files.compute_sha256(archive)
