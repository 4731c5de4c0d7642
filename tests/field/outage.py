"""Write to a site, cut its power or kill etcd, and damage its disks. Every acknowledged write survives in some file."""

import os
from collections.abc import Sequence
from pathlib import Path
from random import Random

from lab.field.cluster import WAIT_SECONDS
from lab.field.faults import Fault
from lab.field.layout import Layout
from lab.field.member import Member
from lab.field.project import Project, ProjectLayout
from lab.field.site import Site
from lab.field.statefulset import ChartLayout, StatefulSet
from requorum.base.runtime.polling import attempts
from requorum.features.rehearsal.damage import flip_bit, write_at
from requorum.features.rehearsal.load import Operation
from tests.lab.disk_damage import Disk, wipe

from .events import Event, disk_of

PAGE = 4096
KINDS = ("holes", "flipped-wals", "torn-dbs", "majority", "one-member", "all-disks")
"""The kinds of damage, which docs/development/campaigns.md describes."""
PROJECT_KINDS = ("wrong-owner", "compose-down")
CHART_KINDS = ("scaled-to-zero", "deleted-claims", "deleted-live-claims")
INTACT = "none"
"""The damage of a case that has only a host fault."""


def possible_kinds(layout: Layout) -> list[str]:
    """Return the kinds of damage that a layout can survive without loss."""
    needs = {"majority": layout.members > 1, "one-member": layout.members > 1, "all-disks": layout.backups}
    return [kind for kind in KINDS if needs.get(kind, True)]


def possible_tenant_kinds(layout: ProjectLayout | ChartLayout) -> list[str]:
    """Return the kinds of damage that stop a member in containers or pods, and that destroy no write."""
    several = layout.members > 1
    fits = {"torn-dbs": True, "flipped-wals": True, "holes": several, "majority": several, "one-member": several}
    if isinstance(layout, ProjectLayout):
        fits["wrong-owner"] = layout.user != "root"
        fits["compose-down"] = layout.tool != "run" and layout.storage != "none"
    else:
        fits["scaled-to-zero"] = layout.when_scaled == "Retain"
        fits["deleted-claims"] = several and layout.when_scaled == "Retain"
        fits["deleted-live-claims"] = several and not layout.uses_image_script  # the script would rejoin by itself
    return [kind for kind, holds in fits.items() if holds]


def without_claims(members: Sequence[str], seed: int) -> list[str]:
    """Return the one or two members whose claims a case deletes."""
    rng = Random(f"{seed}/claims")
    return rng.sample(members, rng.choice([1, 2, 2]))


def damage_order(members: Sequence[Member], rng: Random) -> list[Member]:
    """Return the members in the order in which damage reaches them. ``rng`` is fresh from the case's seed."""
    return rng.sample(members, len(members))


def cause(
    site: Site,
    kind: str = "holes",
    *,
    seed: int = 0,
    compact: bool = False,
    fault: Fault | None = None,
    faulty: Sequence[Member] = (),
    event: Event | None = None,
    struck: Sequence[Member] = (),
) -> list[Operation]:
    """Cause an outage, boot the hosts again, and return the acknowledged writes.

    The ``faulty`` hosts get ``fault``. After the damage, ``event`` happens to the ``struck`` ones.
    """
    rng = Random(seed)
    order = damage_order(site.members, rng)
    disks = [disk_of(member) for member in order]
    writes = site.write(100)
    for member in struck:
        event.prepare(site, member)
    if compact:
        site.etcdctl(site.members[0], "compact", "--physical", str(writes[-1].revision))
    if kind != "all-disks":
        site.take_backups()  # these lack the later writes, so they must not be preferred
    writes += site.write(100)
    older_dbs = [_committed_db(disk, writes[-1]) for disk in disks]
    writes += site.write(100)
    if kind == "all-disks":
        site.take_backups()
    if kind == "majority":
        _committed_db(disks[-1], writes[-1])
    for member in struck if event and event.needs_db else ():
        _committed_db(disk_of(member), writes[-1])
    site.lab.cut()

    if kind == "all-disks" and site.layout.after_bootstrap == "existing":  # others would start a new cluster
        for disk in disks:
            wipe(disk)
    else:
        _damage(kind, disks, writes, older_dbs[0], rng)
    for member in faulty:
        fault.inject(site, member)
    for member in struck:
        event.inject(site, member, order[-1])
    site.boot(without=struck if event and event.stays_off else ())
    for member in faulty:
        fault.settle(site, member)
    for member in struck:
        writes += event.settle(site, member) or []
    if not (fault and fault.stops_docker and site.layout.plane and site.layout.plane.kind == "containers"):
        site.wait_plane(ready=False)
    return writes


def cause_in_tenant(site: Project | StatefulSet, kind: str, seed: int) -> list[Operation]:
    """Cause an outage that touches nothing else on the host, and return the acknowledged writes."""
    rng, data_dirs = Random(seed), site.data_dirs()
    order = damage_order(site.members, rng)
    disks = [Disk(data_dir=data_dirs[member], wal_dir=data_dirs[member] / "member/wal") for member in order]
    writes = site.write(200)
    older_dbs = [_committed_db(disk, writes[-1]) for disk in disks]
    writes += site.write(100)
    if kind == "compose-down":
        site.down()
    elif kind in CHART_KINDS:
        running = kind == "deleted-live-claims"
        if not running:
            site.scale_to_zero()
        if kind != "scaled-to-zero":
            site.delete_claims(without_claims(site.members, seed), running=running)
    else:
        with site.crashing(order[:1] if kind == "one-member" else order):
            _damage(kind, disks, writes, older_dbs[0], rng)
    return writes


def _damage(kind: str, disks: Sequence[Disk], writes: Sequence[Operation], older_db: bytes, rng: Random) -> None:
    """Damage the files of members that do not run. ``older_db`` is the first disk's db after 200 of 300 ``writes``."""
    if kind == "holes" and len(disks) > 1:
        for number, disk in enumerate(disks):
            write_at(*_find_in_wal(disk, writes[205 + 30 * number + rng.randrange(10)]), rng.randbytes(PAGE))
        disks[0].db.write_bytes(older_db)
        for disk in disks[1:]:
            disk.db.unlink()
    elif kind in ("holes", "torn-dbs"):
        for disk in disks:
            write_at(disk.db, 0, bytes(2 * PAGE))
    elif kind == "flipped-wals":
        for disk in disks:
            flip_bit(*_find_in_wal(disk, rng.choice(writes[:200])), rng)
    elif kind == "wrong-owner":  # as a copy that root made
        for disk in disks:
            for path in (disk.data_dir / "member", *(disk.data_dir / "member").rglob("*")):
                os.chown(path, 0, 0)
    else:
        for disk in {"majority": disks[:-1], "one-member": disks[:1], "all-disks": disks, INTACT: []}[kind]:
            for path in (disk.db, *disk.wal_dir.glob("*.wal")):
                path.write_bytes(rng.randbytes(16 * PAGE))


def _committed_db(disk: Disk, write: Operation) -> bytes:
    """Return the db of an idle member once it holds ``write`` and has stopped changing."""
    previous = b""
    for _ in attempts(WAIT_SECONDS, 0.15):
        content = disk.db.read_bytes()
        if content == previous and write.value.encode() in content:
            return content
        previous = content
    raise AssertionError(f"{disk.db} never committed {write.key}")


def _find_in_wal(disk: Disk, write: Operation) -> tuple[Path, int]:
    """Return the file and offset of a write's value. Damage that starts there keeps etcd from starting."""
    (path,) = disk.wal_dir.glob("*.wal")
    with path.open("rb") as file:
        return path, file.read(4 << 20).rindex(write.value.encode())
