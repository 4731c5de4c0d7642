"""Read the volumes that a host is configured to mount, from /etc/fstab and systemd's mount units."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from requorum.base.shell import shell_scripts
from requorum.hosts.system import commands, mount_table
from requorum.hosts.system.mount_table import Mount

FSTAB = "/etc/fstab"
_ADMIN_DIRECTORIES = ("/etc/systemd/system", "/run/systemd/system")
_VENDOR_DIRECTORIES = ("/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system")
_NO_DATA_TYPES = ("swap", "ignore", "tmpfs", "ramfs", "proc", "sysfs", "devpts")
"""The types that are never mounted, or that are empty whenever they are mounted."""
_STARTED_BY_SYSTEMD = ("x-systemd.automount", "x-systemd.wanted-by", "x-systemd.required-by")
"""The options with which systemd mounts an entry in spite of ``noauto``."""
_SECONDS = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredMount:
    """An fstab entry or a mount unit.

    - ``file``: /etc/fstab or the unit file.
    - ``bind``: whether ``source`` is a directory.
    - ``automatic``: false for a ``noauto`` entry or a disabled unit.
    """

    point: str
    source: str
    file: str
    bind: bool = False
    automatic: bool = True

    @property
    def unit(self) -> str:
        """The name of the mount unit, or an empty string for an fstab entry."""
        return "" if self.file == FSTAB else os.path.basename(self.file)


def read() -> tuple[list[Mount], list[DeclaredMount]]:
    """Return the current mounts and the declared ones. One script reads both, so a host needs no Python."""
    script = shell_scripts.load("hosts/system/scripts/read_mounts.sh")
    argv = ["sh", "-c", script, "sh", *_ADMIN_DIRECTORIES, *_VENDOR_DIRECTORIES]
    files: dict[str, list[str]] = {}
    for line in commands.run(argv, seconds=_SECONDS, tied=False).out.split("\n"):
        if match := re.match(r"(/proc/self/mountinfo|/etc/fstab|/.*?\.(?:auto)?mount):(.*)", line):
            files.setdefault(match[1], []).append(match[2])
    return mount_table.parse(files.pop("/proc/self/mountinfo", ())), parse(files)


def parse(files: Mapping[str, Sequence[str]]) -> list[DeclaredMount]:
    """Return one declaration for each mount point, given the lines of each file that ``read_mounts.sh`` prints.

    As in systemd.mount(5), a unit in /etc overrides fstab, which overrides a unit in /usr. A masked unit cancels both.
    """
    enabled = {os.path.basename(path).rpartition(".")[0] for path, lines in files.items() if "enabled" in lines}
    declared: dict[str, DeclaredMount | None] = {}
    for place in (*_ADMIN_DIRECTORIES, FSTAB, *_VENDOR_DIRECTORIES):
        if place == FSTAB:
            for entry in sorted(_parse_fstab(files.get(FSTAB, ())), key=lambda entry: not entry.automatic):
                declared.setdefault(entry.point, entry)
        for path in (path for path in files if os.path.dirname(path) == place):
            name = os.path.basename(path).rpartition(".")[0]
            unit = _parse_unit(path, _path_of(name), files[path])
            declared.setdefault(_path_of(name), unit and replace(unit, automatic=name in enabled))
    return [entry for entry in declared.values() if entry]


def is_wanted(entry: DeclaredMount) -> bool:
    """Return whether the host mounts a volume by itself: at boot, or because a service depends on it."""
    if entry.automatic:
        return True
    argv = ["systemctl", "show", "--property=RequiredBy,WantedBy,BoundBy", "--", entry.unit or _unit_of(entry.point)]
    try:
        words = commands.run(argv, seconds=_SECONDS, tied=False).out.split()
    except commands.ProgramError:
        return False
    return any(word.endswith(".service") for word in words)


def _parse_fstab(lines: Iterable[str]) -> Iterable[DeclaredMount]:
    for line in lines:
        source, point, kind, listed = (*map(mount_table.unescape, line.split()), "", "", "", "")[:4]
        options = {option.partition("=")[0] for option in listed.split(",")}
        if point.startswith("/") and not source.startswith("#") and kind not in _NO_DATA_TYPES:
            yield DeclaredMount(
                point=os.path.normpath(f"/{point.lstrip('/')}"),
                source=source,
                file=FSTAB,
                bind=bool(options & {"bind", "rbind"}),
                automatic="noauto" not in options or bool(options.intersection(_STARTED_BY_SYSTEMD)),
            )


def _parse_unit(path: str, point: str, lines: Sequence[str]) -> DeclaredMount | None:
    settings = {key.strip(): value.strip() for key, _, value in (line.partition("=") for line in lines)}
    if "What" not in settings or settings.get("Type") in _NO_DATA_TYPES:
        return None
    bind = bool({"bind", "rbind"}.intersection(settings.get("Options", "").split(",")))
    return DeclaredMount(point=point, source=settings["What"], file=path, bind=bind)


def _path_of(name: str) -> str:
    """Return the mount point of a unit. systemd refuses a unit whose ``Where=`` differs from its name."""
    escaped = os.fsencode(name.replace("-", "/").strip("/"))
    return "/" + os.fsdecode(re.sub(rb"\\x([0-9a-fA-F]{2})", lambda match: bytes([int(match[1], 16)]), escaped))


def _unit_of(point: str) -> str:
    escaped = re.sub(rb"^\.|[^\w:./]", lambda match: b"\\x%02x" % match[0][0], os.fsencode(point.strip("/")))
    return f"{escaped.decode().replace('/', '-')}.mount"
