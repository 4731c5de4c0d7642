"""Restore k0s, which takes a gzipped tar archive.

``k0s restore`` needs ``etcd-snapshot.db``, and ``k0s.yaml`` for the member's peer address. It copies the other entries
over its top directory with their modes. Each directory needs exactly one entry, before its files. Source: pkg/backup
and internal/pkg/archive in k0sproject/k0s.
"""

import io
import tarfile
import time
import zlib
from pathlib import Path, PurePosixPath
from typing import IO

from requorum.base.errors import RequorumError
from requorum.base.shell.shellwords import Line, line, quote
from requorum.deployments.distributions.model import (
    Inputs,
    Output,
    RestoreStep,
    if_exists,
    require,
    require_intact,
    set_aside,
)

UNIT = "k0scontroller"
JOIN_FILE = "/etc/k0s/rejoin-token"
MAX_EXTRA_BYTES = 256 << 20
"""The size limit for the certificates, manifests and configuration together."""
_CONFIG = "k0s.yaml"
_EXTRAS = ("pki", "manifests", _CONFIG)
_DEFAULT_CONFIG = b"apiVersion: k0s.k0sproject.io/v1beta1\nkind: ClusterConfig\nmetadata:\n  name: k0s\n"


class _Archive:
    """A writer that adds each name once, after its parent directories."""

    def __init__(self, tar: tarfile.TarFile) -> None:
        self.tar, self.extra_bytes = tar, 0
        self.names: set[PurePosixPath] = {PurePosixPath()}

    def add(self, name: PurePosixPath, mode: int, size: int = 0, content: IO[bytes] | None = None) -> None:
        if name in self.names:
            return
        self.add(name.parent, 0o751)
        self.names.add(name)
        entry = tarfile.TarInfo(str(name))
        entry.mode, entry.size, entry.mtime = mode, size, int(time.time())
        entry.type = tarfile.REGTYPE if content else tarfile.DIRTYPE
        self.tar.addfile(entry, content)

    def add_extra(self, name: PurePosixPath, mode: int, size: int, content: IO[bytes]) -> None:
        """Add a file from the inputs. Copying may have widened its mode, so keys and kubeconfigs are restricted."""
        self.extra_bytes += size + tarfile.BLOCKSIZE
        if self.extra_bytes > MAX_EXTRA_BYTES:
            raise tarfile.ReadError(f"they are larger than {MAX_EXTRA_BYTES >> 20} MB")
        self.add(name, 0o644 if name.suffix in (".crt", ".pub") else mode & 0o640, size, content)


def package(snapshot: Path, target: Path, inputs: Inputs) -> Path:
    """Write the archive, with the certificates and manifests of the first input that has any."""
    with tarfile.open(target, "x:gz", compresslevel=1) as tar, snapshot.open("rb") as content:
        archive = _Archive(tar)
        archive.add(PurePosixPath("etcd-snapshot.db"), 0o600, snapshot.stat().st_size, content)
        directories = [path.parent if path.name == "etcd" else path for path in inputs.paths]
        origin = next((path for path in directories if (path / "pki/ca.key").is_file()), inputs.backup)
        try:
            if origin and origin.is_dir():
                _copy_directory(origin, archive)
            elif origin and origin.is_file() and tarfile.is_tarfile(origin):
                _copy_backup(origin, archive)
        except (tarfile.TarError, EOFError, zlib.error) as err:
            raise RequorumError(
                f"cannot copy the certificates and manifests from {origin}: {err}",
                changed="nothing was written",
                hint="copy only etcd's data to another directory, and rebuild from there",
            ) from err
        archive.add(PurePosixPath(_CONFIG), 0o600, len(_DEFAULT_CONFIG), io.BytesIO(_DEFAULT_CONFIG))
    target.chmod(0o600)
    return target


def _copy_directory(root: Path, archive: _Archive) -> None:
    """Copy regular files only, because a symlink in a copy would lead to the files of this machine."""
    for top in (root / name for name in _EXTRAS if not (root / name).is_symlink()):
        for path in (top, *sorted(top.rglob("*"))):
            if path.is_file() and not path.is_symlink():
                with path.open("rb") as content:
                    info = path.stat()
                    archive.add_extra(PurePosixPath(path.relative_to(root)), info.st_mode, info.st_size, content)


def _copy_backup(backup: Path, archive: _Archive) -> None:
    with tarfile.open(backup) as tar:
        for entry in tar:
            name = PurePosixPath(entry.name)
            wanted = entry.isfile() and 0 < len(name.parts) < 32 and name.parts[0] in _EXTRAS and ".." not in name.parts
            if wanted and (content := tar.extractfile(entry)):
                archive.add_extra(name, entry.mode, entry.size, content)


def steps(output: Output) -> tuple[RestoreStep, ...]:
    """Return the restore steps."""
    root, archive = output.root, quote(output.file)
    stop, start = line("systemctl", "stop", UNIT), line("systemctl", "start", UNIT)
    data_dir = quote(f"--data-dir={root}")
    has_root = require(line("test", "-d", root), f"{root} is missing")
    return (
        RestoreStep("On every controller, stop k0s.", (stop,)),
        RestoreStep(
            "On one controller, restore the archive. Copy it to the same path there first. If this controller has a "
            "configuration file, it must be at /etc/k0s/k0s.yaml, because it sets the member's peer address.",
            (
                require_intact(output),
                has_root,
                require(
                    f"test -s {quote(f'{root}/pki/ca.key')} || tar -tzf {archive} pki/ca.key",
                    f"copy {root}/pki from another controller or a backup first",
                ),
                Line(f'work="$(mktemp -d {quote(root)}/requorum-XXXXXX)"'),
                Line(f'gzip -dc {archive} > "$work/backup.tar"'),
                if_exists("/etc/k0s/k0s.yaml", 'tar -rhf "$work/backup.tar" -C /etc/k0s k0s.yaml'),  # the last one wins
                Line('gzip -1 "$work/backup.tar"'),
                stop,
                set_aside(f"{root}/pki", copy=True),
                set_aside(f"{root}/manifests", copy=True),
                set_aside(f"{root}/etcd"),
                Line(f'k0s restore {data_dir} --config-out="$work/k0s.yaml" "$work/backup.tar.gz"'),
                start,
            ),
        ),
        RestoreStep(
            "On the restored controller, create a join token for each other controller.",
            (Line(f"k0s token create --role=controller --expiry=1h {data_dir}"),),
        ),
        RestoreStep(
            f"On each other controller in turn, move the old data aside and rejoin. First save the token as {JOIN_FILE} "
            f"with mode 0600, and set `--token-file={JOIN_FILE}` in the {UNIT} unit, because a controller without a token "
            "starts a new, empty cluster.",
            (
                has_root,
                require(
                    f"test -s {JOIN_FILE} && systemctl cat {UNIT} | grep -q '^[^#]*--token-file.{JOIN_FILE}'",
                    "set up the join token first, unless this is the restored controller",
                ),
                line("systemctl", "daemon-reload"),
                stop,
                set_aside(f"{root}/etcd"),
                start,
            ),
        ),
    )
