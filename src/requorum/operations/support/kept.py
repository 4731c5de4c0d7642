"""Keep a snapshot of the running cluster on this machine while it has the only copy of deleted values."""

import os
import shutil
from pathlib import Path

from requorum.base.runtime.state import file_key, state_directory
from requorum.hosts.system import files
from requorum.inventory.inventory import Inventory

__all__ = ["keep", "newest_revision", "snapshots"]


def snapshots(inventory: Inventory) -> list[Path]:
    """Return a cluster's kept snapshots."""
    return sorted(path for directory in _directories(inventory) for path in directory.glob("*.db"))


def newest_revision(inventory: Inventory) -> int:
    """Return the revision of a cluster's newest kept snapshot, or 0."""
    numbers = (path.stem.removeprefix("revision-") for path in snapshots(inventory))
    return max((int(number) for number in numbers if number.isdecimal()), default=0)


def keep(inventory: Inventory, db: Path, revision: int) -> Path:
    """Copy a snapshot to a private file, and return its path. Raises OSError, and leaves no partial copy."""
    directory = _directories(inventory)[0]
    files.make_dir(directory)
    target, part = directory / f"revision-{revision}.db", directory / f".{os.getpid()}.part"
    while target.exists():  # a restore has reused the revision
        target = target.with_stem(f"{target.stem}-again")
    try:
        with db.open("rb") as source, open(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as copy:
            shutil.copyfileobj(source, copy)
            copy.flush()
            os.fsync(copy.fileno())
        part.replace(target)
    finally:
        part.unlink(missing_ok=True)
    return target


def _directories(inventory: Inventory) -> list[Path]:
    """Return the directory that every inventory of these hosts shares, and the one that earlier releases used."""
    members = sorted(f"{host.name} {host.address.host}" for host in inventory.hosts if "etcd" in host.roles)
    path = os.path.realpath(inventory.path) if inventory.path else ""
    earlier = file_key(path, inventory.cluster, *sorted(host.name for host in inventory.hosts))
    return [state_directory() / "kept" / key for key in (file_key(inventory.cluster_option, *members), earlier)]
