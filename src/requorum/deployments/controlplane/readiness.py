"""Wait until a host's API server is ready and its other components stay running."""

import os
import re
import time
from collections.abc import Sequence

from requorum.base.runtime.polling import attempts
from requorum.base.shell.shellwords import join, operands
from requorum.deployments.controlplane import components, programs
from requorum.deployments.controlplane.components import Component
from requorum.deployments.controlplane.programs import API_SERVER, Launch, State
from requorum.deployments.staticpod.values import ControlPod
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.system import net, waiting

READY_SECONDS = 120.0
POLL_SECONDS = 0.25
STEADY_SECONDS = 2.0
"""How long one process must run, or a component must stay down. A missing key or a bad flag ends a process sooner."""
MAX_EXITS = 3
"""The number of exits that shows a crash loop. One or two are normal while a dependency is still starting."""
_ERROR = re.compile(r"^(?:[EF]\d{4} |[Ee]rror|panic)")


def ready_url(launch: Launch) -> str:
    """Return the URL of an API server's readiness endpoint."""
    address, port = launch.flag("bind-address"), launch.flag("secure-port")
    if not address.strip("0.:") or "$" in address:
        address = launch.address or "127.0.0.1"  # the server listens on all addresses
    elif ":" in address:
        address = f"[{address}]"
    return f"https://{address}:{port if port.isdecimal() else 6443}/readyz"


def diagnose(host: Connection, server: Component) -> str:
    """Check an API server once. Return why it is not ready, or an empty string.

    Without anonymous access, the request is repeated with its kubelet client certificate, then its serving certificate.
    Another program under an API server's name, without its flags, only has to keep running.
    """
    if not components.read_state(host, server).running:
        return f"{components.name_of(server)} is not running"
    return ask(host, components.read_launch(host, server))


def ask(host: Connection, launch: Launch, seconds: float = 0.0) -> str:
    """Return why a running API server is not ready, or an empty string. A host with Python waits up to ``seconds``."""
    if not programs.is_api_server(launch):
        return ""
    # Any authenticated user may read /readyz, and the server's own certificates usually come from its client CA.
    pairs = (("kubelet-client-certificate", "kubelet-client-key"), ("tls-cert-file", "tls-private-key-file"))
    paths = [[launch.host_path(launch.flag(name)) for name in pair] for pair in pairs]
    identities = [pair for pair in paths if all(pair)]
    if seconds and host.has_python:
        problem = host.call(waiting.wait_for_apiserver, ready_url(launch), identities, seconds)
    else:
        problem = host.call(net.diagnose_apiserver, ready_url(launch), identities)
    return problem and f"{ready_url(launch)}: {problem}"


class Watch:
    """The history of one component's states. ``ended`` has the starts that were seen to fail."""

    def __init__(self) -> None:
        self.state, self.ended = State(running=False), set[str]()
        self._since = self._now = 0.0

    def add(self, state: State, now: float) -> None:
        """Record the state at the time ``now``."""
        if state != self.state:
            self._since = now
        if state.attempt != self.state.attempt:
            self.ended.add(self.state.attempt)
        if not state.running:
            self.ended.add(state.attempt)
        self.ended.discard("")
        self.state, self._now = state, now

    @property
    def steady(self) -> bool:
        """Whether the component stays running. After an exit, it must run for longer."""
        return self.state.running and self._now - self._since >= STEADY_SECONDS * (1 + 2 * len(self.ended))

    @property
    def seconds_until_steady(self) -> float:
        """How long a component that has never exited must still run, or 0 for any other."""
        if self.ended or not self.state.running:
            return 0.0
        return max(self._since + STEADY_SECONDS - self._now, 0.0)

    @property
    def failure(self) -> str:
        """Why waiting is pointless, or an empty string."""
        if self.state.final and self._now - self._since >= STEADY_SECONDS:
            return "has stopped"
        return "keeps exiting" if len(self.ended) >= MAX_EXITS and not self.state.running else ""


def wait(host: Connection, watched: Sequence[Component]) -> tuple[str, ...]:
    """Wait until all components work at the same time. Return a message for each one that does not."""
    watches = {component: Watch() for component in watched}
    failed: dict[Component, str] = {}
    pending: dict[Component, str] = {}
    launches: dict[Component, Launch] = {}
    for _ in attempts(READY_SECONDS, POLL_SECONDS):
        pending = {}
        states = components.read_states(host, [it for it in watches if it not in failed])
        now = time.monotonic()
        for component, state in states.items():
            watch = watches[component]
            watch.add(state, now)
            # The other components can exit for as long as the API server is starting.
            excused = any(other.program == API_SERVER for other in pending) and component.program != programs.KUBELET
            if watch.failure and not excused:
                failed[component] = _explain(host, component, watch.failure)
            elif not watch.steady:
                pending[component] = "it does not stay running"
                launches.pop(component, None)  # its next start may have other settings
            elif component.program == API_SERVER and (why := _ask_server(host, component, launches)):
                pending[component] = why
            if excused and len(watch.ended) > 1:
                watch.ended = {watch.state.attempt}
        if any(component.program == programs.KUBELET for component in failed):  # nothing will start the static pods
            pending = {it: why for it, why in pending.items() if not isinstance(it, ControlPod)}
        if not pending:
            break
        absent = [it.program for it in pending if isinstance(it, ControlPod) and not watches[it].state.running]
        if absent and host.has_python:
            host.call(waiting.wait_for_program, absent, waiting.TURN_SECONDS)
        # A restart changes a component's attempt, so one look at the end shows whether it has stayed up.
        steady_at = now + min(watches[it].seconds_until_steady for it in pending)
        time.sleep(max(steady_at - time.monotonic() - POLL_SECONDS, 0))
    for component, why in pending.items():
        failed[component] = _explain(host, component, f"is not ready after {READY_SECONDS:.0f} s ({why})")
    return tuple(failed.values())


def _ask_server(host: Connection, server: Component, launches: dict[Component, Launch]) -> str:
    """Return why a steady API server is not ready. ``launches`` keeps its settings for the next time."""
    if server not in launches:
        with batching.remembering(host):
            launches[server] = components.read_launch(host, server)
    return ask(host, launches[server], waiting.TURN_SECONDS)


def _explain(host: Connection, component: Component, problem: str) -> str:
    """Return the message for a failed component, with its last error and the commands to run."""
    if isinstance(component, ControlPod):
        logs = join(["find", "/var/log/pods", "-path", f"*_{component.pod}_*.log", "-exec", "tail", "{}", "+"])
        return f"{component.pod} {problem}; on {host.name}, run `{logs}` and `journalctl -u kubelet -n 50` to see why"
    lines = [line.strip() for line in components.read_log(host, component, 500).splitlines() if line.strip()]
    # After a bad flag, the error is followed by the usage text.
    last = ([line for line in lines if _ERROR.match(line)] or lines or [""])[-1]
    cause = "".join(filter(str.isprintable, last[:300])).replace("`", "'")
    name, client = component.unit, os.path.basename(component.engine)
    logs = join([client, "logs", "--tail=50", name] if client else ["journalctl", "-u", name, "-n", "50"])
    restart = join([client or "systemctl", "restart", *operands(name)])
    if not client:  # systemd refuses to start a unit that has reached its start limit
        restart = f"{join(['systemctl', 'reset-failed', *operands(name)])}; {restart}"
    return (
        f"{name} on {host.name} {problem}{cause and f': {cause}'}; on that host, run `{logs}` to see its log, fix the "
        f"cause, and run `{restart}`"
    )
