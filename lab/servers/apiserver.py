"""Run a real kube-apiserver and a single-member etcd on loopback, without root privileges."""

import http.client
import json
import secrets
import select
import ssl
import subprocess
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from lab.machines import certificates
from lab.programs import LabError
from lab.tools import kubernetes
from requorum.base.runtime.polling import attempts
from requorum.features.rehearsal import cluster

START_SECONDS = 300.0
NODES = "/api/v1/nodes"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"


class ApiServer:
    """A kube-apiserver process and its client. ``inventory`` and ``kubeconfig`` are the files to pass to requorum."""

    def __init__(self, directory: Path, etcd_dir: Path, version: str = kubernetes.VERSION) -> None:
        self.directory = directory
        self.binaries = kubernetes.binaries(version)
        self.flags: dict[str, object] = {}
        """More flags for the next start."""
        self.inventory = directory / "inventory.yaml"
        self.kubeconfig = directory / "kubeconfig"
        (self.etcd,) = cluster.write_configs(directory, 1, etcd_dir, "nodes")
        (self._port,) = cluster.free_ports(1)
        self._token = secrets.token_hex(16)
        self._process: subprocess.Popen[bytes] | None = None
        self._connections: dict[int, http.client.HTTPSConnection] = {}
        certificates.generate(directory / "pki", {"api": ()})
        self._tls = ssl.create_default_context(cafile=directory / "pki/ca.pem")
        (directory / "tokens").write_text(f"{self._token},admin,admin,system:masters\n")
        server = {"server": f"https://127.0.0.1:{self._port}", "certificate-authority": str(directory / "pki/ca.pem")}
        config = {
            "clusters": [{"name": "lab", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "admin"}}],
            "current-context": "lab",
        }
        self.kubeconfig.write_text(json.dumps(config))

    def start(self) -> None:
        """Start the API server and wait until it is ready. Raises LabError if it exits or times out."""
        key, log = self.directory / "pki/member-api-key.pem", self.directory / "apiserver.log"
        flags = {
            "etcd-servers": self.etcd.client_url,
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "endpoint-reconciler-type": "none",
            "secure-port": self._port,
            "tls-cert-file": self.directory / "pki/member-api.pem",
            "tls-private-key-file": key,
            "token-auth-file": self.directory / "tokens",
            "service-account-issuer": "lab",
            "service-account-key-file": self.directory / "pki/member-api.pem",
            "service-account-signing-key-file": key,
            "service-cluster-ip-range": "10.96.0.0/24",
            "disable-admission-plugins": "ServiceAccount",
            **self.flags,
        }
        argv = [str(self.binaries / "kube-apiserver"), *(f"--{name}={value}" for name, value in flags.items())]
        with log.open("ab") as output:
            self._process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        for _ in attempts(START_SECONDS, 0.2):
            if self._process.poll() is not None:
                break
            with suppress(LabError):
                self.request("GET", "/readyz")
                self.request("GET", "/api/v1/namespaces/kube-node-lease")
                return
        raise LabError(f"kube-apiserver did not start: {log.read_text()[-600:]}")

    def stop(self) -> None:
        """Kill the server, and leave etcd running."""
        if self._process:
            self._process.kill()
            self._process.wait()
        while self._connections:
            self._connections.popitem()[1].close()

    def request(self, method: str, path: str, body: object = None) -> Any:
        """Send a request and return the decoded response. Raises LabError on failure.

        This method is thread-safe. A PATCH is sent as a JSON merge patch.
        """
        connection = self._connections.setdefault(
            threading.get_ident(), http.client.HTTPSConnection("127.0.0.1", self._port, context=self._tls, timeout=120)
        )
        if connection.sock and select.select([connection.sock], [], [], 0)[0]:
            connection.close()  # the server closed the idle connection
        content = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": content, "User-Agent": "kubelet"}
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        except (OSError, http.client.HTTPException) as err:
            connection.close()
            raise LabError(f"{method} {path}: {err}") from err
        if response.status >= http.HTTPStatus.BAD_REQUEST:
            raise LabError(f"{method} {path}: {text[:600]}")
        return json.loads(text) if text.startswith("{") else text

    def kubectl(self, *args: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run kubectl against this server. The caller checks the exit code."""
        options = [f"--kubeconfig={self.kubeconfig}", f"--cache-dir={self.directory / 'kubectl-cache'}"]
        argv = [str(self.binaries / "kubectl"), *options, *args]
        return subprocess.run(argv, input=stdin, capture_output=True, text=True, timeout=START_SECONDS, check=False)

    @contextmanager
    def controllers(self) -> Iterator[None]:
        """Run kube-controller-manager for the duration of the block."""
        argv = [str(self.binaries / "kube-controller-manager"), f"--kubeconfig={self.kubeconfig}", "--secure-port=0"]
        argv += ["--leader-elect=false", f"--flex-volume-plugin-dir={self.directory / 'plugins'}"]
        with (self.directory / "controllers.log").open("ab") as log:
            process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            yield
        finally:
            process.kill()
            process.wait()

    def node_names(self, *, cordoned: bool) -> list[str]:
        """Return the names of the cordoned nodes, or of the schedulable nodes if ``cordoned`` is false."""
        nodes = self.request("GET", f"{NODES}?fieldSelector=spec.unschedulable={json.dumps(cordoned)}")
        return [node["metadata"]["name"] for node in nodes["items"]]


@contextmanager
def running(
    directory: Path, etcd_dir: Path, version: str = kubernetes.VERSION, flags: Mapping[str, object] | None = None
) -> Iterator[ApiServer]:
    """Run etcd and the API server for the duration of the block, with their files in ``directory``."""
    server = ApiServer(directory, etcd_dir, version)
    server.flags.update(flags or {})
    members = []
    try:
        members = cluster.start([server.etcd], etcd_dir)
        server.start()
        yield server
    finally:
        server.stop()
        cluster.kill_at_once(members)
        cluster.kill_processes_under(directory)
