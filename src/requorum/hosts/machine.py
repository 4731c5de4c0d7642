"""A host as a whole: its boot, its clocks, its power, and who is connected to a port. By its own programs: no
Python is needed."""

import re
from dataclasses import dataclass
from pathlib import Path

from requorum import shellwords
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import capabilities, commands, files

SECONDS = 10.0
LATER_SECONDS = 5
"""The machine that requorum runs on goes off so much later: the report is written by then."""
POWER_OFF = (
    "systemctl poweroff --ignore-inhibitors",
    (
        "busctl get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager"
        " PreparingForShutdown | grep -q true"
    ),
    "systemctl start --no-block --job-mode=replace-irreversibly poweroff.target",
)
"""Shell commands to try until one succeeds. From systemd 257 on a block inhibitor stops root too, and logind may ask polkit
before it ignores one. The last command bypasses logind, so it must not run while logind is waiting for kubelet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeService:
    """What chrony, or else systemd, ``says`` of the clock; empty if neither answers, and ``fault`` is why."""

    synchronised: bool = False
    says: str = ""
    fault: str = ""


def probe(host: Connection, *argv: str) -> commands.Completed:
    """Run a program in the C locale, and return its output. Raises ProgramError."""
    plainly = ("sh", "-c", '"$@" || exit 1', "sh", *argv)  # ip fails with 255, as ssh does when it loses a host
    return host.call(commands.run, plainly, seconds=SECONDS, env={"LC_ALL": "C"})


def output(host: Connection, *argv: str) -> str:
    """Run a program whose failure does not matter; the output is then empty. Use :func:`probe` to ask a question."""
    try:
        return probe(host, *argv).out
    except commands.ProgramError:
        return ""


def boot_id(host: Connection) -> str:
    """Return the id that the kernel draws at each boot. Raises OSError."""
    return host.call(files.read_file, Path("/proc/sys/kernel/random/boot_id")).decode(errors="replace").strip()


def is_this_one(host: Connection) -> bool:
    """Return whether requorum itself runs on a host, even if it reaches that host by ssh. Raises OSError."""
    return host.local or (capabilities.has_proc() and boot_id(host) == boot_id(LocalConnection()))


def time_service(host: Connection) -> TimeService:
    """Whether anything keeps its clock right."""
    if leap := output(host, "chronyc", "-c", "tracking").strip().rpartition(",")[2]:
        good = leap != "Not synchronised"
        return TimeService(synchronised=good, says=f"chrony is {'' if good else 'not '}synchronised")
    try:
        answer = probe(host, "timedatectl", "show", "--value", "--property=NTPSynchronized").out.strip()
    except commands.ProgramError as err:
        answer = commands.last_line(err.detail) or err.what
    if answer not in ("yes", "no"):
        return TimeService(fault=f"no time service answers; timedatectl: {answer or 'no output'}")
    good = answer == "yes"
    return TimeService(synchronised=good, says=f"its clock is {'' if good else 'not '}synchronised")


def power_off(host: Connection, *, later: bool = False) -> None:
    """Power a host off, even against a block inhibitor. Raises ProgramError, or Lost if the host goes down at once."""
    timer = ["systemd-run", f"--on-active={LATER_SECONDS}", "--timer-property=AccuracySec=1s"] if later else []
    host.call(commands.run, [*timer, "sh", "-c", " || ".join(POWER_OFF)], seconds=SECONDS)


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
    """Undo :func:`shut_out`, if it was done. Raises RequorumError if the rule is seen to remain."""
    for family in ("-4", "-6"):
        argv = ["ip", family, "rule", "del", *rule(port)]
        try:
            probe(host, *argv)
        except commands.ProgramError as err:  # usually because there is no such rule
            if re.search(rf"(?m)^7:.* sport {port} prohibit", output(host, "ip", family, "rule")):
                raise RequorumError(
                    f"{host.name}: port {port} is still closed to clients: {commands.last_line(err.detail) or err.what}",
                    hint=f"on {host.name}, run: {shellwords.join(argv)}",
                ) from err
