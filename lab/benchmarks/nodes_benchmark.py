"""Benchmark the time and memory of a shutdown and a startup, using a real API server with many nodes.

etcd and the API server are plain processes, so the benchmark does the work of systemd and the kubelets. It stops the
API server after the nodes are cordoned, starts it when etcd is back, and renews the node leases.
"""

import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from lab.benchmarks import memory_benchmark, power_benchmark
from lab.datasets import nodeobjects
from lab.programs import LabError, path_without_venv, run
from lab.servers import apiserver
from lab.servers.apiserver import LEASES, NODES, ApiServer
from requorum.hosts.parallel import in_background, parallel_map
from requorum.survey.evidence.model import SHUTDOWN, STARTUP

CLIENTS = 8
POLL_SECONDS = 0.1
HEARTBEAT_SECONDS = 10.0
REQUORUM = (sys.executable, "-m", "requorum")


def measure(count: int, etcd_dir: Path) -> dict[str, Any]:
    """Benchmark the shutdown and startup of a cluster with ``count`` nodes.

    Raises LabError if the shutdown fails to cordon a node or the startup fails to uncordon one.
    """
    with (
        tempfile.TemporaryDirectory(prefix="requorum-bench-") as directory,
        apiserver.running(Path(directory), etcd_dir) as server,
    ):
        names = [nodeobjects.node_name(number) for number in range(count)]
        parallel_map(lambda number: _register(server, number), range(count), limit=CLIENTS)
        node_bytes = len(json.dumps(server.request("GET", f"{NODES}/{names[0]}"), separators=(",", ":")))
        confirm = run(
            [*_argv(server, "shutdown"), "--dry-run", "--output=name"], env=_env(server), seconds=600
        ).stdout.strip()

        shutdown = _Command(server, "shutdown", confirm)
        stopped = shutdown.measure(lambda: _stop_server(server, shutdown))
        startup = _Command(server, "startup", confirm)
        started = startup.measure(lambda: _start_server(server, startup, names))

        if startup.result_of("uncordon")["done"] != names or server.node_names(cordoned=True):
            raise LabError("not every node was cordoned and uncordoned")
        files = [path for path in Path(directory, "state").rglob("*.json*") if path.is_file()]
        return {
            "nodes": count,
            "node_bytes": node_bytes,
            "largest_state_file_kb": max(path.stat().st_size for path in files) // 1000,
            "shutdown": stopped,
            "startup": started,
        }


class _Command:
    """A requorum subprocess whose time and memory are measured."""

    def __init__(self, server: ApiServer, name: str, confirm: str) -> None:
        self._server = server
        self._name = name
        self._confirm = confirm
        self.ended = threading.Event()
        self.patch_times: list[float] = []
        """The times at which a ``kubectl patch`` was seen running."""

    def measure(self, background: Callable[[], None]) -> dict[str, float]:
        """Run the command while ``background`` runs in another thread, and return the measurements."""
        argv = [*_argv(self._server, self._name), "--yes", "--confirm", self._confirm]
        log = self._server.directory / f"{self._name}.log"
        started = time.monotonic()
        with (
            log.open("w") as output,
            subprocess.Popen(
                argv, env=_env(self._server), stdin=subprocess.DEVNULL, stdout=output, stderr=output
            ) as child,
            in_background(background) as task,
        ):
            try:
                peaks = self._watch(child)
            finally:
                self.ended.set()
            total = time.monotonic() - started
        task.result()
        if child.returncode:
            raise LabError(f"`requorum {self._name}` exited with code {child.returncode}: {log.read_text()[-1500:]}")
        step = "cordon" if self._name == "shutdown" else "uncordon"
        return {
            "total_seconds": round(total, 1),
            f"{step}_step_seconds": round(power_benchmark.phase_durations(self._journals()[0])[step], 1),
            "patch_seconds": round(max(self.patch_times, default=0) - min(self.patch_times, default=0), 1),
            **peaks,
            "output_bytes": log.stat().st_size,
        }

    def _watch(self, child: "subprocess.Popen[bytes]") -> dict[str, int]:
        requorum_peak = kubectl_peak = 0
        while child.poll() is None:
            requorum_peak = max(requorum_peak, memory_benchmark.peak_rss(child.pid))
            for pid in memory_benchmark.process_tree(child.pid):
                with suppress(OSError):
                    argv = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
                    if argv[0] == "kubectl":
                        kubectl_peak = max(kubectl_peak, memory_benchmark.peak_rss(pid))
                        if "patch" in argv:
                            self.patch_times.append(time.monotonic())
            time.sleep(POLL_SECONDS)
        return {"requorum_peak_mb": requorum_peak // 1000, "kubectl_peak_mb": kubectl_peak // 1000}

    def _journals(self) -> list[Path]:
        suffix = SHUTDOWN if self._name == "shutdown" else STARTUP
        return [*self._server.directory.glob(f"state/runs/*{suffix}/journal.jsonl")]

    def result_of(self, step: str) -> Any:
        """Return a step's result from the journal, or None until the step is done."""
        for journal in self._journals():
            for record in map(json.loads, journal.read_text().split("\n")[:-1]):
                if record["event"] == "done" and f"-{step}" in record["step"]:
                    return record["result"]
        return None

    def wait_for(self, step: str) -> bool:
        """Wait until a step is done. Return False if the command exits without completing it."""
        while self.result_of(step) is None and not self.ended.wait(POLL_SECONDS):
            pass
        return self.result_of(step) is not None


def _argv(server: ApiServer, command: str) -> list[str]:
    return [*REQUORUM, command, "-i", str(server.inventory), "--kubeconfig", str(server.kubeconfig)]


def _env(server: ApiServer) -> dict[str, str]:
    return {
        **os.environ,
        "PATH": f"{server.binaries}:{path_without_venv()}",
        "KUBECACHEDIR": str(server.directory / "cache"),
        "REQUORUM_STATE_DIR": str(server.directory / "state"),
    }


def _register(server: ApiServer, number: int) -> None:
    server.request("POST", NODES, nodeobjects.node(number))
    server.request("POST", LEASES, nodeobjects.lease(nodeobjects.node_name(number)))


def _stop_server(server: ApiServer, shutdown: _Command) -> None:
    shutdown.wait_for("cordon")
    server.stop()


def _start_server(server: ApiServer, startup: _Command, names: list[str]) -> None:
    def renew(name: str) -> None:
        if not startup.patch_times:
            server.request("PATCH", f"{LEASES}/{name}", nodeobjects.lease(name))

    if startup.wait_for("prove-return"):
        server.start()
        while not startup.ended.wait(HEARTBEAT_SECONDS):
            parallel_map(renew, names, limit=CLIENTS)
