"""Read containerd's root directory without containerd. This runs on the host, and changes nothing there.

The root has one bbolt db with the names of images and containers, one for each snapshotter, the images' blobs, and
their unpacked layers. containerd syncs the blobs, but not the files that it unpacks from them.
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
import re
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import BadPage, Bolt, Bucket
from requorum.etcd.faults import EtcdFileError
from requorum.hosts.system import cri, tar_files
from requorum.hosts.timeouts import time_limit
from requorum.survey.evidence.node import Image, NodeFault

METADATA = "io.containerd.metadata.v1.bolt/meta.db"
BLOBS = "io.containerd.content.v1.content/blobs"
SANDBOX_PROGRAM = "pause"
_SNAPSHOTTERS = "io.containerd.snapshotter.v1.*"
_SANDBOX_IMAGE = re.compile(r"/pause(-\w+)?:[\w.-]+$")
_CNI_BIN_DIRS = ("/opt/cni/bin", "/usr/lib/cni")
_CAP_SYS_RESOURCE = 1 << 24
_NO_FREELIST = 2**64 - 1
_MAX_DEPTH = 32
_MAX_JSON_BYTES = 1 << 20
_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
_ELF64_SECTIONS = struct.Struct("<40xQ10xHH")
_ELF64_LITTLE_ENDIAN = b"\x7fELF\x02\x01"


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredImage:
    """An image's name in a namespace, and the digest of its manifest or index."""

    namespace: str
    name: str
    digest: str


def find_damaged_dbs(root: str) -> tuple[NodeFault, ...]:
    """Return the dbs that containerd cannot open or read. Call this only while it does not respond: they change."""
    paths = [f"{root}/{METADATA}", *sorted(glob.glob(f"{glob.escape(root)}/{_SNAPSHOTTERS}/metadata.db"))]
    # bbolt takes an empty file for a new db.
    problems = ((path, _db_problem(path)) for path in paths if os.path.isfile(path) and os.path.getsize(path))
    return tuple(NodeFault(kind="runtime db", name=path, problem=why, certain=True) for path, why in problems if why)


def _db_problem(path: str) -> str:
    try:
        with Bolt(path) as bolt:
            meta = bolt.meta
            if meta.freelist != _NO_FREELIST:
                header = bolt.read(meta.freelist * meta.page_size, bbolt.HEADER_SIZE)
                if len(header) < bbolt.HEADER_SIZE or bbolt.HEADER.unpack(header)[1] != bbolt.FREELIST:
                    return "has an invalid freelist page"
            _walk(bolt, bolt.root_bucket(), 0)
    except BadPage as err:
        return f"has a damaged page {err.pgid}"
    except EtcdFileError:
        return "is not a valid bbolt file"
    return ""


def _walk(bolt: Bolt, bucket: Bucket, depth: int) -> None:
    if depth > _MAX_DEPTH:
        raise BadPage(bucket.root, "the buckets form a cycle")
    for _, child in _children(bolt, bucket):
        _walk(bolt, child, depth + 1)


def _children(bolt: Bolt, bucket: Bucket) -> Iterator[tuple[bytes, Bucket]]:
    return ((bytes(it.key), bbolt.bucket_of(it, bucket.root)) for it in bolt.items(bucket) if it.is_bucket)


def _child(bolt: Bolt, bucket: Bucket | None, key: bytes) -> Bucket | None:
    item = bolt.get(bucket, key) if bucket else None
    return bbolt.bucket_of(item, 0) if item and item.is_bucket else None


def list_images(db: Path) -> tuple[StoredImage, ...]:
    """Return the images that a db still names, up to any damage. An ID, which the CRI plugin derives, is left out."""
    found: list[StoredImage] = []
    with contextlib.suppress(EtcdFileError, BadPage), Bolt(str(db)) as bolt:
        top = bolt.bucket(b"v1")
        for namespace, bucket in _children(bolt, top) if top else ():
            with contextlib.suppress(BadPage):
                found.extend(_images_in(bolt, namespace.decode(errors="replace"), _child(bolt, bucket, b"images")))
    return tuple(it for it in found if _DIGEST.fullmatch(it.digest) and not _DIGEST.fullmatch(it.name))


def _images_in(bolt: Bolt, namespace: str, images: Bucket | None) -> Iterator[StoredImage]:
    for name, bucket in _children(bolt, images) if images else ():
        with contextlib.suppress(BadPage):
            target = _child(bolt, bucket, b"target")
            if digest := (bolt.get(target, b"digest") if target else None):
                text = bytes(digest.value).decode(errors="replace")
                yield StoredImage(namespace=namespace, name=name.decode(errors="replace"), digest=text)


@dataclass(frozen=True, slots=True, kw_only=True)
class ImpliedSettings:
    """What a host shows of containerd's lost configuration.

    - ``is_confined``: whether the host, such as an LXC container, may not lower a process's OOM score.
    """

    sandbox_image: str
    snapshotter: str
    cni_bin_dir: str
    is_confined: bool


def infer_settings(root: str) -> ImpliedSettings | None:
    """Return the settings with which containerd finds its images again, or None if ``root`` has none in use."""
    names = [image.name for image in list_images(Path(root, METADATA)) if image.namespace == "k8s.io"]
    sandboxes = [name for name in names if _SANDBOX_IMAGE.search(name)]
    layers = glob.glob(f"{glob.escape(root)}/{_SNAPSHOTTERS}/snapshots/*")
    if not (sandboxes and layers):
        return None
    # Upgrades leave old sandbox images behind, and a changed snapshotter its old layers.
    newest_layer = Path(max(layers, key=os.path.getmtime))
    capabilities = re.search(r"CapBnd:\s*(\w+)", Path("/proc/1/status").read_text())
    return ImpliedSettings(
        sandbox_image=max(sandboxes, key=lambda name: [int(it) for it in re.findall(r"\d+", name.rpartition(":")[2])]),
        snapshotter=newest_layer.parent.parent.name.rpartition(".")[2],
        cni_bin_dir=next((path for path in _CNI_BIN_DIRS if os.path.exists(f"{path}/loopback")), _CNI_BIN_DIRS[0]),
        is_confined=bool(capabilities and not int(capabilities[1], 16) & _CAP_SYS_RESOURCE),
    )


def find_damaged_programs(root: str, programs: Sequence[str]) -> tuple[NodeFault, ...]:
    """Return a damaged copy of each program in the unpacked images. It is ``certain`` if there is no intact one."""
    layers = glob.glob(f"{glob.escape(root)}/{_SNAPSHOTTERS}/snapshots/*")
    places = [f"{layer}{top}{inner}" for layer in layers for top in ("/fs", "") for inner in (*cri.IMAGE_BIN_DIRS, "")]
    directories = [place for place in places if os.path.isdir(place) and not os.path.islink(place)]
    faults = []
    for program in programs:
        paths = [f"{directory}/{program}" for directory in sorted(directories)]
        problems = {path: _program_problem(path) for path in paths if os.path.isfile(path) and not os.path.islink(path)}
        if damaged := [path for path, problem in problems.items() if problem]:
            is_only = len(damaged) == len(problems)
            faults.append(NodeFault(kind="image files", name=damaged[0], problem=problems[damaged[0]], certain=is_only))
    return tuple(faults)


def _program_problem(path: str) -> str:
    with open(path, "rb") as file:
        head, size = file.read(64), os.fstat(file.fileno()).st_size
    if not head.strip(b"\0"):
        return "has only zeros at its start" if head else "is empty"
    if head.startswith(_ELF64_LITTLE_ENDIAN) and len(head) >= _ELF64_SECTIONS.size:
        offset, entry_size, count = _ELF64_SECTIONS.unpack_from(head)
        with open(path, "rb") as file:
            if size < offset + entry_size * count or size < _end_of_segments(file.read(1 << 12)):
                return "is cut short"
    return ""


def _end_of_segments(head: bytes) -> int:
    """Return where an ELF file's last segment ends. Go's linker puts the section headers near the start."""
    offset, entry_size, count = struct.unpack_from("<32xQ14xHH", head)
    starts = [start for start in range(offset, offset + entry_size * count, entry_size or 1) if start + 40 <= len(head)]
    return max((sum(struct.unpack_from("<8xQ16xQ", head, start)) for start in starts), default=0)


def blob_path(blobs: Path, digest: str) -> Path:
    """Return the file of a blob."""
    return blobs.joinpath(*digest.split(":"))


def read_json(blobs: Path, digest: object) -> dict[str, Any]:
    """Return a manifest, an index or an image's configuration. It is empty if the blob is none of those."""
    with contextlib.suppress(OSError, ValueError):
        if _DIGEST.fullmatch(str(digest)) and (path := blob_path(blobs, str(digest))).stat().st_size <= _MAX_JSON_BYTES:
            document = json.loads(path.read_bytes())
            return document if isinstance(document, dict) else {}
    return {}


def blobs_of(blobs: Path, digest: str) -> list[str]:
    """Return the digests of a manifest or index and of all that it refers to. Other platforms' blobs are absent."""
    found, pending = [], [digest]
    while pending:
        if (
            (current := pending.pop()) not in found
            and _DIGEST.fullmatch(current)
            and blob_path(blobs, current).is_file()
        ):
            found.append(current)
            document = read_json(blobs, current)
            parts = (*document.get("manifests", ()), document.get("config"), *document.get("layers", ()))
            pending += [str(part.get("digest")) for part in parts if isinstance(part, dict)]
    return found


@time_limit(1800.0)
def identify(blobs: Path, image: Image) -> str:
    """Return the digest of the one manifest that must be that of an image whose name was lost, or an empty string.

    Its layers have the program, and the program has the version in the image's tag. Any sandbox program will do.
    """
    version = re.search(r"\d+\.\d+\.\d+", image.name.rpartition("/")[2].partition("@")[0])
    matches = []
    for path in sorted(blobs.glob("sha256/*")):
        manifest = read_json(blobs, f"sha256:{path.name}")
        layers = [str(layer.get("digest")) for layer in manifest.get("layers", ()) if isinstance(layer, dict)]
        config = manifest.get("config")
        # An image's configuration names the program in its command or its history. That spares most layers a read.
        if layers and isinstance(config, dict) and image.program in json.dumps(read_json(blobs, config.get("digest"))):
            content = next(filter(None, (_read_program(blobs, it, image.program) for it in reversed(layers))), b"")
            if content and (image.program == SANDBOX_PROGRAM or (version and _has_version(content, version[0]))):
                matches.append(f"sha256:{path.name}")
    return matches[0] if len(matches) == 1 or (matches and image.program == SANDBOX_PROGRAM) else ""


def _has_version(program: bytes, version: str) -> bool:
    return re.search(re.escape(version.encode()) + rb"(?![0-9])", program) is not None


def _read_program(blobs: Path, layer: str, program: str) -> bytes:
    return tar_files.read_file(blob_path(blobs, layer), program) if _DIGEST.fullmatch(layer) else b""
