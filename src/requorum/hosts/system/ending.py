"""The record of how a program last ended, which is the same for every supervisor, and the rules that they all share.

If the previous start failed within a second, a restart loop is over as soon as etcd responds.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from requorum.etcd import server_messages

Result = Literal["unknown", "stopped", "failed", "killed", "out-of-memory", "start-timeout"]
MemoryScope = Literal["", "limit", "host"]
SIGKILL, SIGTERM = 9, 15
RECENT_SECONDS = 1800.0
"""How long a restart counts toward a loop. With kubelet's longest back-off, one round can take ten minutes."""
LOOP_RESTARTS = 2
"""The number of recent restarts that make a loop. One is common at boot, when the network or the peers are late."""
SETTLE_SECONDS = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Probe:
    """A probe with which kubelet may stop etcd.

    - ``name``: ``livenessProbe`` or ``startupProbe``.
    - ``patience``: the fewest seconds after a start at which it can stop etcd.
    - ``fault``: why it cannot succeed with etcd's current settings, or empty if it can.
    - ``wrong``, ``right``: the end of a line in the manifest, and the text that would correct it. May be empty.
    """

    name: str
    patience: float
    fault: str = ""
    wrong: str = ""
    right: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ending:
    """How a program last ended. The defaults mean that nothing is known, as after a power cut.

    - ``result``: ``stopped`` if it was asked to stop, ``failed`` for an error exit, and ``killed`` for another signal.
    - ``supervisor_result``: the supervisor's own word, such as ``oom-kill`` or ``OOMKilled``.
    - ``restarts``: the supervisor's count. kubelet's includes one restart for each reboot.
    - ``looping``: whether the supervisor keeps restarting it.
    - ``at``: the Unix time of the end on the host's clock, or 0.
    - ``lifetime``: how many seconds that start lasted, or 0 if unknown.
    - ``last_fatal_line``: the error that ended that start. It is never an ordinary line, or one of an earlier start.
    - ``failed_command``: a unit's wrapper or ExecStartPre command, if that failed and the journal has no line from etcd.
    - ``no_quorum``: whether etcd was waiting for a leader at the end.
    - ``refused_swap``: whether kubelet exited because swap was on.
    - ``lacked_runtime``: whether kubelet exited because the container runtime did not respond.
    - ``memory_limit``: the limit in bytes, or 0. ``memory_setting`` is the name under which it is configured.
    - ``memory_scope``: whether the kernel ran out of the memory within a limit, or of the host's. Empty if unknown.
    - ``start_timeout``: the unit's current TimeoutStartSec, as systemd prints it.
    - ``hindrance``: why the supervisor does not start it now.
    - ``leftover_sandbox``: whether that is a sandbox which still has the pod's name.
    - ``scaled_down``: whether it has no pod, because its StatefulSet has too few replicas.
    - ``log_command``: the command that shows its log.
    - ``enable_command``: the command that gives a restart policy to a stopped Docker container that has none.
    """

    result: Result = "unknown"
    exit_status: int | None = None
    signal: int = 0
    supervisor_result: str = ""
    restarts: int = 0
    looping: bool = False
    at: float = 0.0
    lifetime: float = 0.0
    last_fatal_line: str = ""
    no_quorum: bool = False
    refused_swap: bool = False
    memory_limit: int = 0
    memory_setting: str = ""
    memory_scope: MemoryScope = ""
    start_timeout: str = ""
    probes: tuple[Probe, ...] = ()
    hindrance: str = ""
    log_command: str = ""
    failed_command: str = ""
    enable_command: str = ""
    scaled_down: bool = False
    leftover_sandbox: bool = False
    lacked_runtime: bool = False

    @property
    def disaster(self) -> str:
        """The kind of damage that the last fatal line points to, such as ``torn-db``, or an empty string."""
        return server_messages.disaster_of(self.last_fatal_line)

    @property
    def probably_out_of_memory(self) -> bool:
        """Whether a SIGKILL points to the memory limit. With cgroup v1, systemd does not learn of an OOM kill."""
        return self.result == "killed" and self.signal == SIGKILL and self.memory_limit > 0

    @property
    def suspected_probes(self) -> tuple[Probe, ...]:
        """The probes that may keep stopping etcd. By default, kubelet does not log why it stops a container."""
        if not self.looping or self.result != "stopped":
            return ()
        return tuple(probe for probe in self.probes if probe.patience <= self.lifetime + 1)

    def describe_memory_limit(self) -> str:
        """Return a phrase such as "MemoryMax=64 MiB"."""
        return f"{self.memory_setting}={self.memory_limit / (1 << 20):.0f} MiB"

    def describe(self) -> str:
        """Return how it ended, as a phrase that follows the program's name. Return an empty string if that is unknown."""
        limit = f" at its limit ({self.describe_memory_limit()})" if self.memory_limit else ""
        if self.result == "out-of-memory":
            if self.memory_scope == "host":
                return "was killed because the host ran out of memory"
            return f"was killed for lack of memory{limit}"
        if self.probably_out_of_memory:
            return f"was killed by SIGKILL, probably for lack of memory{limit}"
        waiting = " while it waited for a quorum" if self.no_quorum else ""
        if self.result == "start-timeout":
            # The setting is read now, so it may have been lifted since.
            timeout = f"={self.start_timeout}" if self.start_timeout not in ("", "infinity") else ""
            return f"was stopped{waiting}, because its start took longer than TimeoutStartSec{timeout}"
        if self.result == "stopped":
            probes = " or ".join(probe.name for probe in self.suspected_probes)
            return f"was stopped{waiting}" + (f", probably because its {probes} failed" if probes else "")
        if self.result == "killed":
            return "was killed by " + ("SIGKILL" if self.signal == SIGKILL else f"signal {self.signal}")
        if self.result == "failed":
            return f"exited with status {self.exit_status}" if self.exit_status else "failed"
        return ""

    def state(self, program: str = "etcd") -> str:
        """Return which program ended, and how."""
        how = self.describe() or "exited"
        if self.failed_command:  # etcd may still have run, if it logs to a file
            return f"{self.failed_command} {how}, with no line from etcd in the journal"
        return f"{program} {how}"

    def explain(self, program: str = "etcd") -> str:
        """Return one line for the message of a failed run."""
        if self.last_fatal_line:
            return f"{self.state(program)}: {self.last_fatal_line}"
        unexplained = self.result in ("unknown", "failed")
        advice = f" (run `{self.log_command}` to see its log)" if self.log_command and unexplained else ""
        return f"{self.state(program)}{', and logged no fatal error' if unexplained and not self.failed_command else ''}{advice}"


def is_outlived(uptime: float, lifetime: float) -> bool:
    """Return whether a start that has lasted ``uptime`` seconds has got past what ended the previous one.

    A loop repeats at about the same age, so twice the previous ``lifetime`` suggests that its cause is gone.
    """
    return uptime > min(max(SETTLE_SECONDS, 2 * lifetime), RECENT_SECONDS)
