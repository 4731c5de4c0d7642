"""Run a kubeconfig's ``exec`` plugin. lightkube's runner lacks v1, client certificates and login prompts."""

import json
import os
import ssl
import subprocess
import tempfile
import threading
from collections.abc import Generator, Mapping
from http import HTTPStatus
from typing import Any

import httpx2
from lightkube import ConfigError


class PluginAuth(httpx2.Auth):
    """Gets credentials for the first request, and again when they are rejected. A certificate goes into ``tls``."""

    def __init__(self, plugin: Mapping[str, Any], cluster: Mapping[str, Any], tls: ssl.SSLContext) -> None:
        self._interactive = plugin.get("interactiveMode") != "Never" and os.isatty(0)
        spec: dict[str, object] = {"interactive": self._interactive}
        if plugin.get("provideClusterInfo"):
            extensions = {entry["name"]: entry["extension"] for entry in cluster.get("extensions") or ()}
            spec["cluster"] = {**cluster, "config": extensions.get("client.authentication.k8s.io/exec")}
        request = {"apiVersion": plugin["apiVersion"], "kind": "ExecCredential", "spec": spec}
        self._env = {entry["name"]: entry["value"] for entry in plugin.get("env") or ()}
        self._env["KUBERNETES_EXEC_INFO"] = json.dumps(request, default=str)
        self._argv = [plugin["command"], *(plugin.get("args") or ())]
        self._tls = tls
        self._lock = threading.Lock()
        self._headers: dict[str, str] | None = None

    def auth_flow(self, request: httpx2.Request) -> Generator[httpx2.Request, httpx2.Response, None]:
        """Authenticate a request. Parallel requests share one login."""
        used = None
        for _ in range(2):
            with self._lock:
                if self._headers is used:
                    self._headers = self._log_in()
                used = self._headers
            request.headers.update(used)
            if (yield request).status_code != HTTPStatus.UNAUTHORIZED:
                return

    def _log_in(self) -> dict[str, str]:
        """Run the plugin, and return the request headers. Its stderr stays visible, as it may show a login URL."""
        stdin = None if self._interactive else subprocess.DEVNULL
        ended = subprocess.run(self._argv, env=os.environ | self._env, stdin=stdin, stdout=subprocess.PIPE, check=False)
        if ended.returncode:
            raise ConfigError(f"{self._argv[0]} exited with status {ended.returncode}")
        headers = {}
        try:
            status = dict(json.loads(ended.stdout)["status"])
            if status.get("clientCertificateData") or not status.get("token"):
                with tempfile.NamedTemporaryFile(buffering=0) as pem:  # ssl reads keys only from files
                    pem.write(f"{status['clientCertificateData']}\n{status['clientKeyData']}".encode())
                    self._tls.load_cert_chain(pem.name)
                headers["Connection"] = "close"  # an open connection would keep its certificate after a renewal
        except (KeyError, TypeError, ValueError):
            raise ConfigError(f"{self._argv[0]} printed no token or client certificate") from None
        return headers | ({"Authorization": f"Bearer {status['token']}"} if status.get("token") else {})
