"""What else happens before ``on-call``: hosts are lost, or the operator makes a first attempt at a repair.

Invariant: an event strikes only members without whose files every acknowledged write still survives in some file.
"""

import os
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path, PurePosixPath

from lab.field import install, plane
from lab.field.layout import Layout
from lab.field.member import QUOTA, Member
from lab.field.site import Site
from lab.programs import run
from requorum.base.runtime.polling import attempts
from requorum.features.rehearsal.load import Operation
from tests.lab.disk_damage import Disk, wipe

Places = Mapping[str, Sequence[tuple[int, ...]]]
"""For each kind of damage, the groups of members that may be struck, by their places in the order of the damage."""

SPARE: Places = {
    "none": [(0,)],
    "holes": [(2,)],  # the first has the only db, and the second has the entries of its hole
    "flipped-wals": [(0,)],
    "torn-dbs": [(0,)],
    "one-member": [(0,)],
    "majority": [(0,)],
    "all-disks": [(0,)],
}
"""A member of three whose files are not needed."""
LOSABLE: Places = {**SPARE, "none": [(0,), (0, 1)], "one-member": [(0,), (1,)], "majority": [(0,), (0, 1)]}
EVERYONE = (0, 1, 2)
KUBEADM_DATA = "/var/lib/etcd"
START_SECONDS = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """An event. Each action is applied to one member.

    - ``of_three``: the members that it may strike in a cluster of three.
    - ``of_one``: the kinds of damage with which it may strike a single member.
    - ``prepare``: runs after the first third of the writes.
    - ``inject``: runs after the damage, while the hosts are off. It also gets the member that damage reaches last.
    - ``settle``: runs after the boot, and returns any further acknowledged writes.
    - ``needs_db``: whether the member's db must hold every write before the power is cut.
    - ``weight``: how often it is drawn where it fits. An event that seldom fits has a higher weight.
    """

    of_three: Places
    of_one: Sequence[str] = ()
    fits: Callable[[Layout], bool] = lambda _layout: True
    prepare: Callable[[Site, Member], object] = lambda _site, _member: None
    inject: Callable[[Site, Member, Member], object] = lambda _site, _member, _last: None
    settle: Callable[[Site, Member], list[Operation] | None] = lambda _site, _member: None
    stays_off: bool = False
    needs_db: bool = False
    weight: int = 1

    def choices(self, layout: Layout, damage: str) -> Sequence[tuple[int, ...]]:
        """Return the groups of members that the event may strike. There is none if it does not fit."""
        if not self.fits(layout):
            return []
        if layout.members == 1:
            return [(0,)] if damage in self.of_one else []
        return self.of_three.get(damage, [])


def disk_of(member: Member) -> Disk:
    """Return a member's directories on this machine."""
    data_dir = member.layout.real_data_dir
    return Disk(data_dir=member.path(data_dir), wal_dir=member.path(member.layout.wal_dir_for(data_dir)))


def _let_start(site: Site, member: Member) -> None:
    """Give etcd time to start on what is left. Whether it can depends on its version and its settings."""
    for _ in attempts(START_SECONDS, 0.5):
        if site.serves(member):
            return


def _remove_wal(_site: Site, member: Member, _last: Member) -> None:
    shutil.rmtree(disk_of(member).wal_dir)


def _remove_member_dir(_site: Site, member: Member, _last: Member) -> None:
    wipe(disk_of(member))


def _reset(site: Site, member: Member, _last: Member) -> None:
    """Leave a host as ``kubeadm reset`` does: without a control plane, and with nothing in /var/lib/etcd."""
    plane.remove(member, site.layout.plane)
    site.without_plane.add(member.host.name)
    for path in member.path(KUBEADM_DATA).iterdir():
        shutil.rmtree(path)


def _can_reset(layout: Layout) -> bool:
    """Return whether a host has a control plane that stands in for kubeadm's, and the data dir that kubeadm empties."""
    has_plane = layout.plane is not None and layout.plane.kind != "containers"
    return has_plane and PurePosixPath(layout.real_data_dir).is_relative_to(KUBEADM_DATA)


def _snapshot(site: Site) -> Path:
    return site.lab.directory / "early.db"


def _save_snapshot(site: Site, member: Member) -> None:
    site.etcdctl(member, "snapshot", "save", str(_snapshot(site)))


def _restore(site: Site, member: Member, _last: Member) -> None:
    """Replace a member's data with the early snapshot, restored as a cluster of one."""
    tool = "etcdctl" if site.layout.version.startswith("3.4.") else "etcdutl"
    restored = site.lab.directory / "restored"
    options = [f"--name={member.name}", f"--data-dir={restored}", f"--initial-cluster={member.name}={member.peer_url}"]
    options.append(f"--initial-advertise-peer-urls={member.peer_url}")
    run([Path(site.lab.options.etcd_dir, tool), "snapshot", "restore", _snapshot(site), *options])
    _put_data(member, Disk(data_dir=restored, wal_dir=restored / "member/wal"))


def _copy_data(_site: Site, member: Member, last: Member) -> None:
    _put_data(member, disk_of(last))


def _put_data(member: Member, source: Disk) -> None:
    """Replace a member's files with a copy of ``source``, which etcd's user then owns."""
    disk = disk_of(member)
    wipe(disk)
    shutil.copytree(source.db.parent, disk.db.parent)
    shutil.copytree(source.wal_dir, disk.wal_dir, ignore=shutil.ignore_patterns("*.tmp"), dirs_exist_ok=True)
    owner = disk.data_dir.stat()
    for path in (*disk.data_dir.rglob("*"), disk.wal_dir, *disk.wal_dir.iterdir()):
        os.chown(path, owner.st_uid, owner.st_gid)


def _wait_until_it_serves(site: Site, member: Member) -> None:
    site.wait(f"{member.name} does not serve by itself", lambda: site.serves(member))


def _uninstall(site: Site, member: Member, _last: Member) -> None:
    """Leave a host with its data dir, but without etcd's programs, settings or unit."""
    data_dir, saved = disk_of(member).data_dir, site.lab.directory / f"data-{member.host.name}"
    run(["cp", "-a", data_dir, saved])
    site.reinstall_system(member)
    data_dir.parent.mkdir(parents=True, exist_ok=True)
    run(["cp", "-aT", saved, data_dir])


def _force(site: Site, member: Member, *, leave: bool = False) -> list[Operation]:
    """Start a member with ``force-new-cluster``, and let clients write to it. Without ``leave``, it restarts without."""
    layout = site.layout
    forced = replace(member, layout=replace(layout, extra=(*layout.extra, ("force-new-cluster", "true"))))
    for settings in (forced,) if leave else (forced, member):
        site.restart(member, install.configure(settings, layout.after_bootstrap, QUOTA))
        _wait_until_it_serves(site, member)
    return site.write(10, [member])


_EMPTIED: Places = {**SPARE, "all-disks": [(0,), EVERYONE]}
_INTACT: Places = {"majority": [(2,)], "one-member": [(2,)]}
LOST_HOSTS: Mapping[str, Event] = {
    "off": Event(
        of_three={**LOSABLE, "holes": [(0,), (2,)], "majority": [(0,), (2,)]},  # even the host with the only copy
        of_one=("none", "holes", "flipped-wals", "torn-dbs", "all-disks"),
        stays_off=True,
    ),
    "gone": Event(
        of_three=LOSABLE, inject=lambda site, member, _last: site.gone.add(member.host.name), stays_off=True, weight=2
    ),
    "blank": Event(of_three=LOSABLE, inject=lambda site, member, _last: site.reinstall_system(member), weight=2),
    "uninstalled": Event(of_three=SPARE, inject=_uninstall),
}
"""The ways in which hosts are lost, by their names for ``--lost-host``."""
ATTEMPTS: Mapping[str, Event] = {
    "remove-wal": Event(
        of_three={"flipped-wals": [(0,), EVERYONE]},
        of_one=("flipped-wals",),
        inject=_remove_wal,
        settle=_let_start,
        needs_db=True,
        weight=10,
    ),
    "remove-member": Event(
        of_three=_EMPTIED, of_one=("all-disks",), inject=_remove_member_dir, settle=_let_start, weight=2
    ),
    "restore-one": Event(
        of_three=SPARE, prepare=_save_snapshot, inject=_restore, settle=_wait_until_it_serves, weight=2
    ),
    "force-one": Event(of_three=_INTACT, settle=_force, weight=12),
    "force-and-leave": Event(
        of_three=_INTACT, fits=lambda layout: not layout.in_container, settle=partial(_force, leave=True), weight=24
    ),
    "etcdctl-remove": Event(of_three={"none": [(0,)], "one-member": [(0,)]}, settle=Site.remove_member, weight=30),
    "copy-data": Event(
        of_three={"majority": [(0,)], "one-member": [(0,)]}, inject=_copy_data, settle=_let_start, weight=24
    ),
    "kubeadm-reset": Event(
        of_three=_EMPTIED, of_one=("all-disks",), fits=_can_reset, inject=_reset, settle=_let_start, weight=12
    ),
}
"""The operator's first attempts, by their names for ``--attempt``."""
EVENTS = {**LOST_HOSTS, **ATTEMPTS}
