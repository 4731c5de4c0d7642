"""A host as a whole: its boot, its clocks, its power, and who is connected to a port. By its own programs: no
Python is needed."""

import contextlib
import re
from dataclasses import dataclass
from pathlib import Path

from requorum.hosts import files, programs
from requorum.hosts.connection import Connection, Here

SECONDS = 10.0
LATER_SECONDS = 5
"""The machine that requorum runs on goes off so much later: the report is written by then."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeService:
    """What chrony, or else systemd, ``says`` of the clock; empty where neither answers."""

    synchronised: bool = False
    says: str = ""


def output(host: Connection, *argv: str) -> str:
    """What a program prints; empty where it is not there, or fails."""
    plainly = ("sh", "-c", '"$@" || exit 1', "sh", *argv)  # ip fails with 255, as ssh does when it loses a host
    try:
        return host.call(programs.run, plainly, seconds=SECONDS, env={"LC_ALL": "C"}).out
    except programs.ProgramError:
        return ""


def boot_id(host: Connection) -> str:
    """What the kernel draws at each boot; empty where it cannot be read."""
    with contextlib.suppress(OSError):
        return host.call(files.read_file, Path("/proc/sys/kernel/random/boot_id")).decode(errors="replace").strip()
    return ""


def is_this_one(host: Connection) -> bool:
    """Whether requorum itself runs there, also where it goes there by ssh."""
    return host.local or boot_id(host) == (boot_id(Here()) or None)


def time_service(host: Connection) -> TimeService:
    """Whether anything keeps its clock right."""
    if leap := output(host, "chronyc", "-c", "tracking").strip().rpartition(",")[2]:
        good = leap != "Not synchronised"
        return TimeService(synchronised=good, says=f"chrony is {'' if good else 'not '}synchronised")
    if said := output(host, "timedatectl", "show", "--value", "--property=NTPSynchronized").strip():
        good = said == "yes"
        return TimeService(synchronised=good, says=f"its clock is {'' if good else 'not '}synchronised")
    return TimeService()


def power_off(host: Connection, *, later: bool = False) -> None:
    """Have systemd switch it off, which honours kubelet's inhibitor; raises ProgramError, and Lost where it goes at once."""
    timer = ["systemd-run", f"--on-active={LATER_SECONDS}", "--timer-property=AccuracySec=1s"] if later else []
    host.call(programs.run, [*timer, "systemctl", "poweroff"], seconds=SECONDS)


def clients(host: Connection, port: int) -> tuple[str, ...]:
    """The addresses of other machines that are connected to a port."""
    rows = [
        line.split() for line in output(host, "ss", "-Htn", "state", "established", f"sport = :{port}").splitlines()
    ]
    ends = [[end.rpartition(":")[0].strip("[]").removeprefix("::ffff:") for end in row[2:4]] for row in rows if row[3:]]
    return tuple(sorted({far for near, far in ends if far != near and not far.startswith("127.")}))


def rule(port: int) -> list[str]:
    """A routing rule that lets no answer of a port leave its host. The table of local addresses comes before it; a
    boot ends it."""
    return ["pref", "7", "iif", "lo", "ipproto", "6", "sport", str(port), "prohibit"]


def shut_out(host: Connection, port: int) -> tuple[str, ...]:
    """Keep other machines from a port, and end their connections. Returns who was connected; nobody where the host's kernel or
    programs cannot do it."""
    if [*map(int, re.findall(r"\d{1,6}", output(host, "uname", "-r"))[:2])] < [4, 17]:
        return ()  # it would pass over the port, and let nothing at all leave
    for family in ("-4", "-6"):
        if re.search(r"^0:\s+from all lookup local", output(host, "ip", family, "rule")):  # Cilium and VRFs move that
            output(host, "ip", family, "rule", "add", *rule(port))
    connected = clients(host, port) if f"sport {port} prohibit" in output(host, "ip", "rule") else ()
    for address in connected:
        output(host, "ss", "-HtnK", f"sport = :{port} and dst [{address}]")
    return connected


def let_in(host: Connection, port: int) -> None:
    """Undo :func:`shut_out`, if it was done."""
    for family in ("-4", "-6"):
        output(host, "ip", family, "rule", "del", *rule(port))
