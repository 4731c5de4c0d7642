"""Move a member's data to an ext4 volume, which only its own host mounts."""

import shlex
import shutil
from posixpath import dirname

from lab.field.layout import Layout
from lab.field.member import UNITS, Member
from lab.programs import run

IMAGE = "/var/lib/lab-disks/data.ext4"
BYTES, INODES = 3 << 30, 2048
ATTACH = "mknod /dev/loop-control c 10 237; for n in $(seq 0 63); do mknod /dev/loop$n b 7 $n; done"
"""The shell command that makes the disk appear. Until then, the host cannot mount it."""


def mount_point(layout: Layout) -> str:
    """Return the parent of the data dir if it holds nothing else, and otherwise the data dir."""
    parent = dirname(layout.real_data_dir)
    return layout.real_data_dir if parent == "/var/lib" or (layout.in_container and layout.volume) else parent


def create(member: Member, *, unit: bool = False) -> None:
    """Move the data of a powered-off host to a volume, and list that in fstab or, with ``unit``, in a mount unit."""
    point = mount_point(member.layout)
    directory, image = member.path(point), member.write(IMAGE, "", 0o600)
    before = directory.stat()
    options = f"root_owner={before.st_uid}:{before.st_gid},lazy_journal_init=1,nodiscard"
    run(["mkfs.ext4", "-q", "-m", "0", "-N", str(INODES), "-E", options, "-d", directory, image, f"{BYTES >> 10}k"])
    run(["debugfs", "-w", "-R", f"set_inode_field / mode 0{before.st_mode:o}", image])
    for path in directory.iterdir():
        shutil.rmtree(path)
    if unit:
        name = run(["systemd-escape", "--path", "--suffix=mount", point]).stdout.strip()
        mount = f"[Mount]\nWhat={IMAGE}\nWhere={point}\nType=ext4\nOptions=loop\n"
        member.write(f"{UNITS}/{name}", f"{mount}\n[Install]\nWantedBy=local-fs.target\n")
        member.link(f"{UNITS}/local-fs.target.wants/{name}", f"{UNITS}/{name}")
    else:
        with member.path("/etc/fstab").open("a") as fstab:
            fstab.write(f"{IMAGE} {point} ext4 loop,nofail,x-systemd.before=local-fs.target 0 0\n")


def attach_at_boot(member: Member) -> None:
    """Make the disk appear in time at every later boot."""
    member.run_at_boot("lab-disk", ATTACH, before="local-fs-pre.target")


def fill_command(layout: Layout, *, inodes: bool) -> str:
    """Return the shell command that uses up the volume's blocks or inodes with files that are not etcd's."""
    fill = (
        f"seq {2 * INODES} | xargs touch"
        if inodes
        else f"fallocate -l {BYTES} 1; cat /dev/zero >2; sync -f .; cat /dev/zero >>2"
    )
    return f"mkdir {_filler(layout)} && cd {_filler(layout)} && {{ {fill}; true; }} 2>/dev/null"


def free_command(layout: Layout) -> str:
    """Return the shell command that deletes the files of :func:`fill_command`."""
    return f"rm -r {_filler(layout)} && sync -f {mount_point(layout)}"


def _filler(layout: Layout) -> str:
    return shlex.quote(f"{mount_point(layout)}/old-logs")
