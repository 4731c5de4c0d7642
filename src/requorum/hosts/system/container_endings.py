"""Work out how etcd last ended in a container, from the state that Docker, Podman or the Kubernetes API reports.

They keep no dates of restarts, so a count of two and a last start shorter than 30 minutes make a loop.
"""

from __future__ import annotations

import math
import os
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from requorum.base.shell.shellwords import join
from requorum.etcd import server_messages
from requorum.hosts.system import container_state, ending_logs
from requorum.hosts.system.ending import LOOP_RESTARTS, RECENT_SECONDS, Ending, Probe, is_outlived
from requorum.hosts.system.ending_logs import parse_time

_QUANTITY = re.compile(r"(\d{1,15}(?:\.\d{1,9})?)(?:([mkKMGT])(i?))?")
_POWERS = {"m": -1, "k": 1, "K": 1, "M": 2, "G": 3, "T": 4}
KILLING_PROBES = ("startupProbe", "livenessProbe")


def from_engine(details: Mapping[str, Any], read_log: Callable[[], str], now: float) -> Ending:
    """Return the ending of a container, given the output of ``inspect`` and the host's clock.

    ``read_log`` returns the output of ``logs --timestamps``. It is called only if the container is down or restarting.
    """
    state, limit = details["State"], int(details["HostConfig"].get("Memory") or 0)
    ending = Ending(restarts=int(details.get("RestartCount") or 0), memory_limit=limit, memory_setting="--memory")
    status = container_state.status_of(details)
    running = status in ("running", "paused")
    began, ended = parse_time(state.get("StartedAt") or ""), parse_time(state.get("FinishedAt") or "")
    if not ended or (running and (not ending.restarts or now - began > RECENT_SECONDS)):
        return ending
    # The log covers all starts. After a restart, only the log shows when the previous one began.
    stamped = [(parse_time(line), line.partition(" ")[2]) for line in read_log().splitlines()]
    lines = [(at, text) for at, text in stamped if (0 < at < began if running else at >= began)]
    if running:
        began = next((at for at, text in reversed(lines) if server_messages.is_start(text)), 0.0)
    lifetime = max(ended - began, 0.0) if began else 0.0
    if running and is_outlived(now - ended, lifetime):
        return ending
    # The count has no dates, but engines reset it at boot. A short last start shows that the restarts are recent.
    is_short = bool(began) and lifetime < RECENT_SECONDS
    looping = ending.restarts >= LOOP_RESTARTS and is_short and (running or status == "restarting")
    ending = replace(ending, at=ended, lifetime=lifetime, looping=looping)
    if not running and not state.get("Error"):  # a start resets these fields
        out_of_memory = bool(state.get("OOMKilled")) and state["ExitCode"] != 0
        ending = ending_logs.with_container_status(ending, int(state["ExitCode"]), out_of_memory=out_of_memory)
        ending = replace(ending, supervisor_result="OOMKilled" if out_of_memory else status)
    return ending_logs.with_etcd_log(ending, "\n".join(text for _, text in lines))


def with_commands(ending: Ending, details: Mapping[str, Any], engine: str) -> Ending:
    """Add the commands for a container, given the output of ``inspect`` and the engine's client."""
    client, name = os.path.basename(engine), str(details["Name"]).lstrip("/")
    policy = container_state.policy_of(details)
    # Podman has no daemon, so a policy alone does not start its containers at boot.
    stays_down = client == "docker" and policy == "no" and details["State"]["Status"] == "exited"
    return replace(
        ending,
        log_command=join([client, "logs", name]),
        enable_command=join([client, "update", "--restart=unless-stopped", name]) if stays_down else "",
    )


def from_pod(
    container: Mapping[str, Any], status: Mapping[str, Any], read_log: Callable[[bool], str], now: float
) -> Ending:
    """Return the ending of a pod's container, given its spec and its status.

    ``read_log`` returns the log of the last container or, if its argument is true, of the one before.
    """
    ending = with_pod_settings(Ending(restarts=int(status.get("restartCount") or 0)), container)
    state = status.get("state") or {}
    last = state.get("terminated") or (status.get("lastState") or {}).get("terminated")
    if not last:
        return ending
    began, ended = parse_time(last.get("startedAt") or ""), parse_time(last.get("finishedAt") or "")
    lifetime = max(ended - began, 0.0) if began else 0.0
    running = "running" in state
    if running and is_outlived(now - parse_time(state["running"].get("startedAt") or ""), lifetime):
        return ending
    ending = with_runtime_status(replace(ending, at=ended, lifetime=lifetime), last["exitCode"], last.get("reason"))
    ending = ending_logs.with_etcd_log(ending, read_log(running))
    # The count includes reboots, after which the runtime does not know how the container ended.
    looping = ending.restarts >= LOOP_RESTARTS and lifetime < RECENT_SECONDS and ending.result != "unknown"
    return replace(ending, looping=looping)


def with_runtime_status(ending: Ending, status: int, reason: str | None) -> Ending:
    """Add the exit status and the reason that a CRI runtime reports."""
    ending = ending_logs.with_container_status(ending, status, out_of_memory=reason == "OOMKilled")
    return replace(ending, supervisor_result=reason or "")


def with_pod_settings(ending: Ending, container: Mapping[str, Any]) -> Ending:
    """Add the memory limit and the probes from the spec of a pod's container."""
    limits = (container.get("resources") or {}).get("limits") or {}
    probes = tuple(
        Probe(name=name, patience=_patience(container[name])) for name in KILLING_PROBES if container.get(name)
    )
    return replace(
        ending,
        memory_limit=int(parse_quantity(str(limits.get("memory")))),
        memory_setting="resources.limits.memory",
        probes=probes,
    )


def _patience(probe: Mapping[str, Any]) -> float:
    delay, period = probe.get("initialDelaySeconds") or 0, probe.get("periodSeconds") or 10
    return float(delay + ((probe.get("failureThreshold") or 3) - 1) * period)


def parse_quantity(quantity: str) -> float:
    """Return the value of a Kubernetes quantity, such as ``50m`` or ``1Gi``, or 0 if it is not understood."""
    match = _QUANTITY.fullmatch(quantity)
    if match is None:
        return 0
    number, prefix, binary = match.groups()
    return float(number) * math.pow(1024 if binary else 1000, _POWERS[prefix] if prefix else 0)
