"""Connect to an API server with the configuration that kubectl would use. Importing lightkube takes 0.4 s."""

import json
import os
import ssl
import subprocess
import tempfile
import threading
from collections.abc import Generator, Mapping
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import quote

import httpx2
import yaml
from lightkube import ConfigError, KubeConfig, SingleConfig
from lightkube.config import client_adapter
from lightkube.config.models import User

from requorum.base.errors import UsageError
from requorum.base.user_input import input_files

TIMEOUT = httpx2.Timeout(30, connect=5)
CREDENTIAL_ERRORS = (ConfigError, OSError, KeyError, TypeError, ValueError)
"""What lightkube raises for an unusable kubeconfig, token file or credential plugin."""
_Settings = dict[str, Any]
_SECTIONS = ("clusters", "contexts", "users")
_PATHS = ("certificate-authority", "client-certificate", "client-key", "tokenFile")


def connect(path: Path | None, context: str) -> httpx2.Client:
    """Return an authenticated HTTP client, without sending a request. Raises UsageError for a bad kubeconfig."""
    listed = os.environ.get("KUBECONFIG") or os.path.expanduser("~/.kube/config")
    paths = [path] if path else [Path(name) for name in listed.split(os.pathsep) if os.path.isfile(name)]
    try:
        in_pod = not paths and "KUBERNETES_SERVICE_HOST" in os.environ
        merged = {} if in_pod else _merge(paths)
        config = (KubeConfig.from_service_account() if in_pod else KubeConfig.from_dict(merged)).get(context or None)
        assert config
        cluster, user = _entry(merged, "cluster", config.context.cluster), _entry(merged, "user", config.context.user)
        return _client(config, cluster, user)
    except (yaml.YAMLError, AttributeError):
        reason = "it is not a valid kubeconfig"  # the parser's message could quote a token
    except ImportError:
        reason = "the environment names a SOCKS proxy, which is not supported"
    except KeyError as err:
        reason = f"{err} is missing"
    except (*CREDENTIAL_ERRORS, httpx2.InvalidURL) as err:
        reason = str(err)
    raise UsageError(
        f"cannot use the kubeconfig {path or listed}: {reason}",
        hint="select the management cluster with --kubeconfig and --context, or use `--engine local`",
    )


def _client(config: SingleConfig, cluster: _Settings, user: _Settings) -> httpx2.Client:
    """Build a client with lightkube, and add the settings of ``cluster`` and ``user`` that it would ignore."""
    proxy = cluster.get("proxy-url") or None
    if proxy and not proxy.startswith(("http://", "https://")):
        raise ConfigError("proxy-url supports only http:// and https://")
    connection = client_adapter.ConnectionParams(timeout=TIMEOUT, proxy=proxy)
    options = connection.httpx_params(config._replace(user=config.user or User()))
    options["verify"].verify_flags &= ~ssl.VERIFY_X509_STRICT  # Python 3.13 would reject CAs that kubectl accepts
    if isinstance(options["auth"], client_adapter.ExecAuth):
        options["auth"] = _PluginAuth(user["exec"], cluster, options["verify"])
    if name := cluster.get("tls-server-name"):
        options["event_hooks"] = {"request": [lambda request: request.extensions.update(sni_hostname=str(name))]}
    return httpx2.Client(**options, headers=_impersonation(user))


def _impersonation(user: _Settings) -> list[tuple[bytes, bytes]]:
    fields = {"User": [user.get("as")], "Uid": [user.get("as-uid")], "Group": user.get("as-groups") or ()}
    fields |= {f"Extra-{quote(key, safe='')}": values for key, values in (user.get("as-user-extra") or {}).items()}
    return [(f"Impersonate-{key}".encode(), text.encode()) for key, texts in fields.items() for text in texts if text]


def _entry(merged: _Settings, kind: str, name: str | None) -> _Settings:
    entries: dict[str | None, _Settings] = {entry["name"]: entry[kind] for entry in merged.get(f"{kind}s", ())}
    return entries.get(name, {})


def _merge(paths: list[Path]) -> _Settings:
    """Merge kubeconfig files. The first file that defines a name wins, so its entries come last."""
    if not paths:
        raise ConfigError("no such file")
    files = [*map(_read, paths)]
    merged: _Settings = {name: [entry for file in reversed(files) for entry in file[name]] for name in _SECTIONS}
    return merged | {"current-context": next(filter(None, (file.get("current-context") for file in files)), None)}


def _read(path: Path) -> _Settings:
    """Read one file, which may lack any section, and resolve its relative paths."""
    content, directory = (
        yaml.safe_load(input_files.read_secret(path, input_files.MAX_BYTES)) or {},
        path.absolute().parent,
    )
    sections = {name: content.get(name) or [] for name in _SECTIONS}
    for settings in (entry[kind] for kind in ("cluster", "user") for entry in sections[f"{kind}s"]):
        settings.update({key: str(directory / settings[key]) for key in _PATHS if settings.get(key)})
        if (plugin := settings.get("exec")) and "/" in plugin["command"]:
            plugin["command"] = str(directory / plugin["command"])
    return {**content, **sections}


class _PluginAuth(httpx2.Auth):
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
