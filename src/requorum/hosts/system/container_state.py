"""Read a Docker or Podman container's state from the output of ``inspect``, and stop a container that keeps restarting."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from requorum.base.errors import RequorumError
from requorum.base.runtime.polling import attempts

STOP_SECONDS = 120.0


def policy_of(details: Mapping[str, Any]) -> str:
    """Return the name of a container's restart policy."""
    return str((details["HostConfig"].get("RestartPolicy") or {}).get("Name") or "no")


def status_of(details: Mapping[str, Any]) -> str:
    """Return a container's status, which is ``restarting`` between two automatic restarts.

    Podman calls that status ``stopped``. It reports ``exited`` once it has decided not to restart the container.
    """
    status = str(details["State"]["Status"])
    return "restarting" if status == "stopped" and policy_of(details) != "no" else status


def stop(title: str, send_stop: Callable[[], object], inspect: Callable[[], Mapping[str, Any] | None]) -> None:
    """Call ``send_stop`` until the restart policy no longer starts the container. ``inspect`` returns None if it is gone.

    Between two restarts, Podman 4.3 starts the container again, whether the stop succeeds or fails. Only a stop that
    finds the process running ends the loop. Raises RequorumError if none does.
    """

    def may_restart() -> bool:
        details = inspect()
        return details is not None and policy_of(details) != "no" and status_of(details) in ("running", "restarting")

    for remaining in attempts(STOP_SECONDS, 0.05):
        try:
            send_stop()
        except RequorumError:
            if not (remaining and may_restart()):
                raise
            continue
        if not may_restart():
            return
    raise RequorumError(
        f"{title} started again after every stop for {STOP_SECONDS:.0f} s",
        hint="find and stop whatever is starting the container, then rerun the command",
    )
