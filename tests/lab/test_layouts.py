"""Recovery on hosts that differ in ssh access, etcd's user, file locations and free disk space."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from .world import ENVIRONMENT, World, break_all_members, work_directory

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]

MIDWAY = 7
FREE_BYTES = 90 << 20


def recover_and_roll_back(world):
    """Cut the power, rebuild and roll back, checking the hosts after each run. Return the confirmation arguments."""
    break_all_members(world, autostart=False)
    before, data = world.host_states(), world.fingerprints()
    yes = world.yes
    report = world.requorum("recover", *yes, "-o", "json").answer
    world.assert_recovered(report)
    assert {name: world.set_aside_data(report["run"], name) for name in data} == data
    for host in world.hosts:
        disk = world.disk(host.name)
        for directory in (disk.data_dir, disk.wal_dir):
            owner = directory.stat().st_uid
            assert directory.stat().st_mode == before[host.name].configuration[str(directory)][2]
            assert owner == before[host.name].configuration[str(directory)][0]
            wrong_owner = [path for path in etcd_paths(directory) if path.lstat().st_uid != owner]
            assert wrong_owner == [], f"{host.name}: wrong owner: {wrong_owner[:3]}"
    world.requorum("rollback", report["run"], *yes)
    assert world.host_states() == before
    assert world.left_over() == []
    return yes


def run_recovery_cycle(world: World) -> None:
    """Rebuild, roll back, rebuild again and clean up."""
    yes = recover_and_roll_back(world)
    report = world.requorum("recover", *yes, "-o", "json").answer
    world.assert_recovered(report)
    world.requorum("cleanup", report["run"], *yes)
    for disk in world.disks.values():
        assert not (work_directory(disk.data_dir) / report["run"]).exists()
    world.audit_writes()


def etcd_paths(directory: Path) -> list[Path]:
    """Return the paths under a directory that belong to etcd."""
    return [path for path in directory.rglob("*") if not {".requorum", "lost+found"} & set(path.parts)]


def test_recovery_through_a_jump_host_with_sudo(up: Callable[..., World]) -> None:
    """The hosts reject root logins, and accept ssh only from the jump host."""
    world = up(jump=True)
    world.ansible = True
    run_recovery_cycle(world)


def test_recovery_keeps_ownership_with_a_non_root_user_and_separate_wal_dir(up: Callable[..., World]) -> None:
    run_recovery_cycle(up(user="etcd", wal_dir="/var/lib/etcd-wal"))


def test_recovery_of_a_data_dir_that_is_a_mount_point(up: Callable[..., World]) -> None:
    """A mount point cannot be renamed, so its contents are set aside inside it, except for lost+found."""
    world = up(data_mount=True)
    run_recovery_cycle(world)
    for disk in world.disks.values():
        assert (disk.data_dir / "lost+found").is_dir()


def test_full_disk_stops_the_run_before_any_data_is_moved(up: Callable[..., World]) -> None:
    """The error names the member, and the recovery finishes once space is freed."""
    world = up(data_mount=True)
    break_all_members(world, autostart=False)
    before = world.fingerprints()
    yes = world.yes
    filler_size = (
        f"$(( $(stat -f -c '%f * %S' /var/lib/etcd) - {FREE_BYTES} ))"  # %f includes the blocks reserved for root
    )
    world.lab.ssh(
        "node2", f"mkdir /var/lib/etcd/lost+found/full; fallocate -l {filler_size} /var/lib/etcd/lost+found/full/it"
    )
    ended = world.requorum("recover", *yes, codes=(1, 4, MIDWAY))
    assert "etcd2" in ended.err
    assert "free" in ended.err
    assert world.fingerprints() == before
    world.lab.ssh("node2", "rm -r /var/lib/etcd/lost+found/full")
    if ended.code == MIDWAY:
        assert "no member's data was changed" in ended.err
        report = world.requorum("resume", world.run_name(), *yes, "-o", "json").answer
    else:
        assert world.left_over() == []
        report = world.requorum("recover", *yes, "-o", "json").answer
    world.assert_recovered(report)


def test_recovery_of_a_host_without_python(up: Callable[..., World]) -> None:
    run_recovery_cycle(up(no_python=("node2",)))


def test_missing_etcdctl_is_copied_to_the_work_directory(world: World) -> None:
    break_all_members(world)
    world.lab.ssh("node2", "rm /usr/local/bin/etcdctl")
    report = world.recover()
    world.assert_recovered(report)
    root = world.lab.host("node2").root
    assert (root / f"var/lib/etcd.requorum/{report['run']}/tools/etcdctl").exists()
    assert not (root / "usr/local/bin/etcdctl").exists()


LABEL = "security.selinux"
RED_HAT = """
mv /usr/bin/python3.11 /usr/libexec/platform-python; rm /usr/bin/python3
mv /usr/local/bin/etcd* /usr/bin/; sed -i s,/usr/local/bin,/usr/bin, /etc/systemd/system/etcd.service
echo 'Defaults secure_path=/sbin:/bin:/usr/sbin:/usr/bin' >/etc/sudoers.d/path
"""
FLATCAR = """
mkdir -p /opt/bin; mv /usr/bin/python3.11 /opt/bin/python; rm /usr/bin/python3
mv /usr/local/bin/etcd* /opt/bin/; sed -i s,/usr/local/bin,/opt/bin, /etc/systemd/system/etcd.service
mount -o bind,ro /usr /usr
"""
UBUNTU = r"""
mv /usr/local/bin/etcd* /usr/bin/; mv /etc/etcd.env /etc/default/etcd
mv /etc/systemd/system/etcd.service /lib/systemd/system/; unit=/lib/systemd/system/etcd.service
sed -i 's,^ExecStart=.*,ExecStart=/usr/bin/etcd $DAEMON_ARGS,' $unit
sed -i 's,^EnvironmentFile=.*,Environment=DAEMON_ARGS= ETCD_NAME=%H\nEnvironmentFile=-/etc/default/%p,' $unit
ln -s default/etcd /etc/etcd.env
"""


def test_recovery_with_red_hat_flatcar_and_ubuntu_paths(up: Callable[..., World]) -> None:
    """Each host has one distribution's layout. New files get the SELinux labels of the files that they replace."""
    world = up(jump=True)
    break_all_members(world, autostart=False)
    for host, script in zip(world.hosts, (RED_HAT, FLATCAR, UBUNTU), strict=True):
        world.lab.ssh(host.name, ["sudo", "sh", "-ec", f"{script}systemctl daemon-reload"])
    data, settings = world.disk("node1").data_dir, world.lab.host("node1").root / ENVIRONMENT
    data_label, settings_label = b"system_u:object_r:container_var_lib_t:s0\0", b"system_u:object_r:etc_t:s0\0"
    for path in (data, *etcd_paths(data)):
        os.setxattr(path, LABEL, data_label)
    os.setxattr(settings, LABEL, settings_label)
    assert all(host["python"] for host in world.survey()["survey"]["hosts"])
    before, yes = world.host_states(), world.yes
    report = world.recover()
    world.assert_recovered(report)
    restored = data, data / "member", world.disk("node1").db, *data.glob("member/wal/*.wal")
    assert {os.getxattr(path, LABEL) for path in restored} == {data_label}
    assert os.getxattr(settings, LABEL) == settings_label
    world.requorum("rollback", report["run"], *yes)
    assert world.host_states() == before
