"""Find the probes of etcd's static pod that cannot succeed, by comparing them with the URLs that etcd serves."""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any
from urllib.parse import SplitResult, urlsplit

from requorum.etcd import versions
from requorum.hosts.system.ending import Probe

_PATHS = ("/health", "/metrics", "/version")
_NEWER_PATHS = ("/livez", "/readyz")
_SINCE: dict[tuple[int, ...], tuple[int, ...]] = {(3, 4): (3, 4, 29), (3, 5): (3, 5, 11)}
"""The first release of each minor version that serves ``_NEWER_PATHS``, according to etcd's changelogs."""
_PLAIN_PATH = re.compile(r"/[\w/-]{1,60}")
_LISTENERS = ("listen-metrics-urls", "listen-client-http-urls", "listen-client-urls", "listen-peer-urls")


def with_fault(probe: Probe, container: Mapping[str, Any], values: Mapping[str, str], version: str) -> Probe:
    """Return ``probe`` with the reason why it cannot succeed, if there is one.

    ``container`` is the container's spec, ``values`` are etcd's settings, and ``version`` is that of the image.
    """
    request = container[probe.name].get("httpGet")
    if not isinstance(request, dict):
        return probe
    urls = _served_urls(values)
    named = {str(port.get("name")): port.get("containerPort") for port in container.get("ports") or ()}
    port, key = request.get("port"), "port"
    if isinstance(port, str):
        port, key = named.get(port), "containerPort"
    if not isinstance(port, int) or not urls:
        return probe
    scheme = str(request.get("scheme") or "HTTP")
    served = [url for url in urls if url.port == port]
    if not served:
        fault = f"asks port {port}, on which etcd does not listen"
        metrics = urls[0] if values.get("listen-metrics-urls") and urls[0].scheme == scheme.lower() else None
        if metrics is None:
            return replace(probe, fault=fault)
        return replace(probe, fault=fault, wrong=f"{key}: {port}", right=f"{key}: {metrics.port}")
    if scheme in ("HTTP", "HTTPS") and all(url.scheme != scheme.lower() for url in served):
        other = served[0].scheme.upper()
        return replace(probe, fault=f"uses {scheme}, but port {port} serves {other}")
    path = str(request.get("path") or "/").partition("?")[0]
    if not _PLAIN_PATH.fullmatch(path) or _serves(path, version):
        return probe
    fault = f"asks for {path}, which etcd {version} does not serve".replace("  ", " ")
    # Unlike a plain /health, this one does not fail when the quorum is lost.
    return replace(probe, fault=fault, wrong=f"path: {path}", right="path: /health?serializable=true")


def _served_urls(values: Mapping[str, str]) -> list[SplitResult]:
    """Return etcd's TCP listeners, those for metrics first. Return none if one of them cannot be parsed."""
    texts = {"listen-client-urls": "http://localhost:2379", "listen-peer-urls": "http://localhost:2380", **values}
    try:
        urls = [urlsplit(url.strip()) for name in _LISTENERS for url in texts.get(name, "").split(",")]
        return [url for url in urls if url.scheme in ("http", "https") and url.port]
    except ValueError:
        return []


def _serves(path: str, version: str) -> bool:
    if path.startswith(_NEWER_PATHS):
        number = versions.parse(version) if version else ()
        return number >= _SINCE.get(number[:2], ())
    return path in _PATHS or path.startswith(("/v2/", "/v3", "/debug/", "/members"))
