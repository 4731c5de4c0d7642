"""Tests for reading fstab, mount units and mountinfo, and for finding the volumes that are not mounted."""

import pytest

from requorum.hosts.system import declared_mounts, hidden_data, mount_table

SNAP = "/var/lib/etcd/member/snap"
ROOT = "1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw"
DATA = "LABEL=etcd /var/lib/etcd ext4 nofail 0 2"
UNIT = "/etc/systemd/system/var-lib-etcd.mount"
VENDOR_UNIT = "/usr/lib/systemd/system/var-lib-etcd.mount"
WANTS = "/etc/systemd/system/local-fs.target.wants"


def mount(number, point, *, parent=1, device="8:17", root="/", kind="ext4"):
    return f"{number} {parent} {device} {root} {point} rw - {kind} /dev/sdb1 rw"


def missing(fstab, *mounts, path=SNAP):
    declared = declared_mounts.parse({"/etc/fstab": fstab.splitlines()})
    return hidden_data.missing_among([path], mount_table.parse([ROOT, *mounts]), declared)


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"/etc/fstab": [DATA]}, [("/var/lib/etcd", "", True)]),
        ({"/etc/fstab": [f" #{DATA}", "", "/swap /swap swap sw 0 0", "none /var/lib/etcd tmpfs size=1g", "x"]}, []),
        ({"/etc/fstab": ["/dev/sdb\t/srv/my\\040wal/"]}, [("/srv/my wal", "", True)]),
        ({"/etc/fstab": ["/dev/sdb /a xfs ro,noauto"]}, [("/a", "", False)]),
        ({"/etc/fstab": ["/dev/sdb /a xfs noauto,x-systemd.automount"]}, [("/a", "", True)]),
        ({"/etc/fstab": ["/dev/sdb /a xfs noauto", "/dev/sdc /a xfs", "/dev/sdd /a xfs"]}, [("/a", "", True)]),
        ({UNIT: ["What=/dev/sdb"]}, [("/var/lib/etcd", "var-lib-etcd.mount", False)]),
        (
            {UNIT: ["What = /dev/sdb"], f"{WANTS}/var-lib-etcd.automount": ["enabled"], "/etc/fstab": [DATA]},
            [("/var/lib/etcd", "var-lib-etcd.mount", True)],
        ),
        ({VENDOR_UNIT: ["What=/dev/sdb"], "/etc/fstab": [DATA]}, [("/var/lib/etcd", "", True)]),
        ({UNIT: ["masked"], VENDOR_UNIT: ["What=/dev/sdb"], "/etc/fstab": [DATA]}, []),
        ({"/run/systemd/system/srv-a\\x2db.mount": ["What=/dev/sdb"]}, [("/srv/a-b", "srv-a\\x2db.mount", False)]),
    ],
)
def test_declarations(files, expected):
    assert [(it.point, it.unit, it.automatic) for it in declared_mounts.parse(files)] == expected


@pytest.mark.parametrize(
    ("fstab", "mounts", "expected"),
    [
        pytest.param(DATA, [], ["/var/lib/etcd"], id="not mounted"),
        pytest.param(DATA, [mount(2, "/var/lib/etcd")], [], id="mounted"),
        pytest.param("/dev/sda1 / ext4\n/dev/sdc /var/lib/etcd-events xfs", [], [], id="other paths"),
        pytest.param(f"{DATA}\n/dev/sdc /var xfs", [], ["/var", "/var/lib/etcd"], id="outermost first"),
        pytest.param(f"{DATA}\n/dev/sdc /var xfs", [mount(2, "/var/lib/etcd")], [], id="moved to a disk of its own"),
        pytest.param(
            DATA, [mount(2, "/var/lib/etcd"), mount(3, "/var", device="8:33")], ["/var/lib/etcd"], id="covered"
        ),
        pytest.param(DATA, [mount(2, "/var/lib/etcd", kind="autofs")], ["/var/lib/etcd"], id="automount waits"),
        pytest.param(
            DATA,
            [mount(2, "/var/lib/etcd", device="0:40", kind="autofs"), mount(3, "/var/lib/etcd", parent=2)],
            [],
            id="automount done",
        ),
        pytest.param(
            "/disk/etcd /var/lib/etcd none bind\n/dev/sdb /disk xfs", [], ["/disk", "/var/lib/etcd"], id="bind source"
        ),
        pytest.param(
            "/disk/etcd /var/lib/etcd none bind\n/dev/sdb /disk xfs",
            [mount(2, "/disk"), mount(3, "/var/lib/etcd", root="/etcd")],
            [],
            id="bind mounted",
        ),
        pytest.param(
            "/var/lib/etcd /var/lib/etcd none bind",
            [mount(2, "/var/lib/etcd", device="8:1", root="/var/lib/etcd")],
            [],
            id="bind onto itself",
        ),
        pytest.param(
            DATA, [mount(2, "/var/lib/etcd", device="8:1", root="/var/lib/etcd")], ["/var/lib/etcd"], id="sandbox"
        ),
    ],
)
def test_missing_volumes(fstab, mounts, expected):
    assert [it.point for it in missing(fstab, *mounts)] == expected


@pytest.mark.parametrize("late", [[], [mount(3, "/disk")]])
def test_bind_mount_of_a_bare_directory_must_be_made_again(late):
    bind = mount(2, "/var/lib/etcd", device="8:1", root="/disk/etcd")
    (found,) = missing("/dev/sdb /disk xfs\n/disk/etcd /var/lib/etcd none bind", bind, *late)
    assert (found.point, found.mounted) == ("/disk", bool(late))
    assert (found.bind_source, found.bind_point) == ("/disk/etcd", "/var/lib/etcd")
