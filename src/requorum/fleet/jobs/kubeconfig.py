"""Connect to an API server with the configuration that kubectl would use. Importing lightkube takes 0.4 s."""

import json
import os
from pathlib import Path

import httpx2
import yaml
from lightkube import ConfigError, KubeConfig
from lightkube.config import client_adapter
from lightkube.config.models import NameValue, User, UserExec

from requorum.errors import UsageError

TIMEOUT = httpx2.Timeout(30, connect=5)
CREDENTIAL_ERRORS = (ConfigError, OSError, KeyError, TypeError, ValueError)
"""What lightkube raises for an unusable kubeconfig, token file or credential plugin."""


def connect(path: Path | None, context: str) -> httpx2.Client:
    """Return an authenticated HTTP client, without sending a request. Raises UsageError for a bad kubeconfig."""
    listed = os.environ.get("KUBECONFIG") or os.path.expanduser("~/.kube/config")
    paths = [path] if path else [Path(name) for name in listed.split(os.pathsep) if os.path.isfile(name)]
    try:
        in_pod = not paths and "KUBERNETES_SERVICE_HOST" in os.environ
        config = (KubeConfig.from_service_account() if in_pod else _merge(paths)).get(context or None)
        assert config
        user = config.user or User()
        if user.exec:
            _adapt_plugin(user.exec)
        return client_adapter.Client(config._replace(user=user), client_adapter.ConnectionParams(timeout=TIMEOUT))
    except (yaml.YAMLError, AttributeError):
        reason = "it is not a valid kubeconfig"  # the parser's message could quote a token
    except KeyError as err:
        reason = f"{err} is missing"
    except (*CREDENTIAL_ERRORS, httpx2.InvalidURL) as err:
        reason = str(err)
    raise UsageError(
        f"cannot use the kubeconfig {path or listed}: {reason}",
        hint="select the management cluster with --kubeconfig and --context, or use `--engine local`",
    )


def _merge(paths: list[Path]) -> KubeConfig:
    """Merge kubeconfig files. The first file that defines a name wins."""
    if not paths:
        raise ConfigError("no such file")
    merged = KubeConfig(clusters={}, contexts={})
    for config in map(_read, reversed(paths)):
        merged.clusters |= config.clusters
        merged.contexts |= config.contexts
        merged.users |= config.users
        merged.current_context = config.current_context or merged.current_context
    return merged


def _read(path: Path) -> KubeConfig:
    """Read one file, which may lack any section, and resolve its relative paths."""
    content = yaml.safe_load(path.read_bytes()) or {}
    sections = {name: content.get(name) or [] for name in ("clusters", "contexts", "users")}
    config = KubeConfig.from_dict(content | sections)
    for entry in (*config.clusters.values(), *config.users.values()):
        for field in ("certificate_auth", "client_cert", "client_key", "token_file"):
            if relative := getattr(entry, field, None):
                setattr(entry, field, str(path.absolute().parent / relative))
    return config


def _adapt_plugin(plugin: UserExec) -> None:
    """Let lightkube run a v1 credential plugin. It accepts only the older versions, which print the same fields."""
    request = {"apiVersion": plugin.apiVersion, "kind": "ExecCredential", "spec": {"interactive": False}}
    plugin.env = [*(plugin.env or ()), NameValue("KUBERNETES_EXEC_INFO", json.dumps(request))]
    plugin.apiVersion = "client.authentication.k8s.io/v1beta1"
