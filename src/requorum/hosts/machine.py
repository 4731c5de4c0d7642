"""Query a host's boot id and time service, block TCP ports, and power the host off. None of this needs Python."""

import re
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell import shellwords
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import capabilities, commands, files

COMMAND_SECONDS = 10.0
POWER_OFF_DELAY_SECONDS = 5
"""The delay before the machine that runs requorum powers off, which leaves time to write the report."""
POWER_OFF = (
    "systemctl poweroff --ignore-inhibitors",
    (
        "busctl get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager"
        " PreparingForShutdown | grep -q true"
    ),
    "systemctl start --no-block --job-mode=replace-irreversibly poweroff.target",
)
"""The power-off commands, which are tried in order until one succeeds.

1. ``systemctl poweroff``. Since systemd 257, this can fail even for root, because overriding an inhibitor lock may
   need polkit.
2. A check that succeeds if logind is already shutting down the host.
3. Starting ``poweroff.target``. This comes last because it bypasses logind and cuts kubelet's grace period short.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeService:
    """The clock status reported by chrony or, failing that, by systemd.

    If neither responds, ``summary`` is empty and ``fault`` gives the reason.
    """

    synchronized: bool = False
    summary: str = ""
    fault: str = ""


def probe(host: Connection, *argv: str) -> commands.Completed:
    """Run a program in the C locale, and return its output. Raises ProgramError if it fails."""
    # Map every failure to status 1: `ip` exits with 255, which looks like a lost ssh connection.
    command = ("sh", "-c", '"$@" || exit 1', "sh", *argv)
    return host.call(commands.run, command, seconds=COMMAND_SECONDS, env={"LC_ALL": "C"})


def output_or_empty(host: Connection, *argv: str) -> str:
    """Run a program and return its output, or an empty string if it fails. Use :func:`probe` if failure matters."""
    try:
        return probe(host, *argv).out
    except commands.ProgramError:
        return ""


def boot_id(host: Connection) -> str:
    """Return the random id that the host's kernel generates at each boot. Raises OSError if it is unreadable."""
    return host.call(files.read_file, Path("/proc/sys/kernel/random/boot_id")).decode(errors="replace").strip()


def is_this_machine(host: Connection) -> bool:
    """Return whether ``host`` is the machine that runs requorum, even if it is reached over ssh.

    Raises OSError if either machine's boot id cannot be read.
    """
    return host.local or (capabilities.has_proc() and boot_id(host) == boot_id(LocalConnection()))


def time_service(host: Connection) -> TimeService:
    """Return the synchronization status of the host's clock."""
    if leap := output_or_empty(host, "chronyc", "-c", "tracking").strip().rpartition(",")[2]:
        synchronized = leap != "Not synchronised"
        return TimeService(synchronized=synchronized, summary=f"chrony is {'' if synchronized else 'not '}synchronized")
    try:
        response = probe(host, "timedatectl", "show", "--value", "--property=NTPSynchronized").out.strip()
    except commands.ProgramError as err:
        response = commands.last_line(err.detail) or err.outcome
    if response not in ("yes", "no"):
        return TimeService(fault=f"no time service responded; timedatectl: {response or 'no output'}")
    synchronized = response == "yes"
    return TimeService(synchronized=synchronized, summary=f"the clock is {'' if synchronized else 'not '}synchronized")


def power_off(host: Connection, *, delayed: bool = False) -> None:
    """Power off a host, overriding systemd's inhibitor locks of type "block".

    Raises ProgramError on failure, or ConnectionLost if the host goes down before it responds.
    """
    timer = (
        ["systemd-run", f"--on-active={POWER_OFF_DELAY_SECONDS}", "--timer-property=AccuracySec=1s"] if delayed else []
    )
    host.call(commands.run, [*timer, "sh", "-c", " || ".join(POWER_OFF)], seconds=COMMAND_SECONDS)


def remote_clients(host: Connection, port: int) -> tuple[str, ...]:
    """Return the addresses of the remote clients that are connected to a TCP port on the host."""
    rows = [
        line.split()
        for line in output_or_empty(host, "ss", "-Htn", "state", "established", f"sport = :{port}").splitlines()
    ]
    endpoints = [
        [end.rpartition(":")[0].strip("[]").removeprefix("::ffff:") for end in row[2:4]] for row in rows if row[3:]
    ]
    return tuple(sorted({remote for local, remote in endpoints if remote != local and not remote.startswith("127.")}))


def blocking_rule(port: int) -> list[str]:
    """Return the ``ip rule`` arguments that block outgoing packets from a TCP port.

    Local clients are unaffected, because the local routing table takes priority. The rule does not survive a reboot.
    """
    return ["pref", "7", "iif", "lo", "ipproto", "6", "sport", str(port), "prohibit"]


def block_clients(host: Connection, port: int) -> tuple[str, ...]:
    """Block remote clients from a port, close their connections, and return their addresses.

    The result is empty if the host's kernel or tools do not support blocking.
    """
    if [*map(int, re.findall(r"\d{1,6}", output_or_empty(host, "uname", "-r"))[:2])] < [4, 17]:
        return ()  # an older kernel would ignore the port and block all outgoing traffic
    for family in ("-4", "-6"):
        # Cilium and VRFs lower the local table's priority, so the rule would block local clients too.
        if re.search(r"^0:\s+from all lookup local", output_or_empty(host, "ip", family, "rule")):
            output_or_empty(host, "ip", family, "rule", "add", *blocking_rule(port))
    connected = remote_clients(host, port) if f"sport {port} prohibit" in output_or_empty(host, "ip", "rule") else ()
    for address in connected:
        output_or_empty(host, "ss", "-HtnK", f"sport = :{port} and dst [{address}]")
    return connected


def unblock_clients(host: Connection, port: int) -> None:
    """Remove any rule that :func:`block_clients` added. Raises RequorumError if the host still lists the rule."""
    for family in ("-4", "-6"):
        argv = ["ip", family, "rule", "del", *blocking_rule(port)]
        try:
            probe(host, *argv)
        except commands.ProgramError as err:  # usually because there is no such rule
            if re.search(rf"(?m)^7:.* sport {port} prohibit", output_or_empty(host, "ip", family, "rule")):
                raise RequorumError(
                    f"{host.name}: port {port} is still closed to clients: {commands.last_line(err.detail) or err.outcome}",
                    hint=f"run `{shellwords.join(argv)}` on {host.name} to reopen the port",
                ) from err
