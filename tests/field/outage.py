"""Write to a site, cut its power, and damage its disks. Every acknowledged write survives in some file."""

from collections.abc import Sequence
from pathlib import Path
from random import Random

from lab.field.faults import Fault
from lab.field.layout import Layout
from lab.field.member import Member
from lab.field.site import WAIT_SECONDS, Site
from requorum.polling import attempts
from requorum.rehearsal.damage import flip_bit, write_at
from requorum.rehearsal.load import Operation
from tests.lab.disk_damage import Disk, wipe

PAGE = 4096
KINDS = ("holes", "flipped-wals", "torn-dbs", "majority", "one-member", "all-disks")
"""The kinds of damage, which docs/development/campaigns.md describes."""
INTACT = "none"
"""The damage of a case that has only a host fault."""


def possible_kinds(layout: Layout) -> list[str]:
    """Return the kinds of damage that a layout can survive without loss."""
    needs = {"majority": layout.members > 1, "one-member": layout.members > 1, "all-disks": layout.backups}
    return [kind for kind in KINDS if needs.get(kind, True)]


def disk_of(member: Member) -> Disk:
    """Return a member's directories on this machine."""
    data_dir = member.layout.real_data_dir
    return Disk(data_dir=member.path(data_dir), wal_dir=member.path(member.layout.wal_dir_for(data_dir)))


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
) -> list[Operation]:
    """Cause an outage, boot the hosts again, and return the acknowledged writes. The ``faulty`` hosts get ``fault``."""
    rng = Random(seed)
    disks = [disk_of(member) for member in damage_order(site.members, rng)]
    writes = site.write(100)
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
    site.lab.cut()

    if kind == "holes" and len(disks) > 1:
        for number, disk in enumerate(disks):
            write_at(*_find_in_wal(disk, writes[205 + 30 * number + rng.randrange(10)]), rng.randbytes(PAGE))
        disks[0].db.write_bytes(older_dbs[0])
        for disk in disks[1:]:
            disk.db.unlink()
    elif kind in ("holes", "torn-dbs"):
        for disk in disks:
            write_at(disk.db, 0, bytes(2 * PAGE))
    elif kind == "flipped-wals":
        for disk in disks:
            flip_bit(*_find_in_wal(disk, rng.choice(writes[:200])), rng)
    elif kind == "all-disks" and site.layout.after_bootstrap == "existing":  # others would start a new cluster
        for disk in disks:
            wipe(disk)
    else:
        for disk in {"majority": disks[:-1], "one-member": disks[:1], "all-disks": disks, INTACT: []}[kind]:
            for path in (disk.db, *disk.wal_dir.glob("*.wal")):
                path.write_bytes(rng.randbytes(16 * PAGE))
    for member in faulty:
        fault.inject(site, member)
    site.lab.boot()
    for member in faulty:
        fault.settle(site, member)
    if not (fault and fault.stops_docker and site.layout.plane and site.layout.plane.kind == "containers"):
        site.wait_plane(ready=False)
    return writes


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
        return path, file.read(1 << 20).rindex(write.value.encode())
