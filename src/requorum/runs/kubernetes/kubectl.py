"""Access Kubernetes through kubectl, on the operator's machine or on a control-plane host."""

import contextlib
import functools
import os
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar
from urllib.parse import urlencode, urlsplit

import msgspec

from requorum.base.errors import RequorumError
from requorum.base.serialization import decoding
from requorum.hosts import trace
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import commands, cri, files
from requorum.runs.kubernetes import calls
from requorum.runs.kubernetes.objects import MANAGER, Object, Page, fields_of

T = TypeVar("T")
ADMIN_KUBECONFIG = "/etc/kubernetes/admin.conf"
KUBECTL_SECONDS = 30.0
DIRECTORIES = (*cri.SEARCH_DIRS, "/snap/bin")
PAGE_SIZE = 250
MAX_PAGES = 2000
"""The maximum number of pages in a list, in case the server never stops sending continue tokens."""


@dataclass(frozen=True, kw_only=True)
class Kubectl:
    """A kubectl client on one host. If ``kubeconfig`` is empty, kubectl uses its default configuration."""

    host: Connection
    kubeconfig: str

    def __str__(self) -> str:
        return f"kubectl on {self.host.name}" + (f" with {self.kubeconfig}" if self.kubeconfig else "")

    def run(self, *args: str, seconds: float = KUBECTL_SECONDS) -> str:
        """Run kubectl and return its output. Raises ProgramError if it fails."""
        return self.host.call(commands.run, self._argv(*args), seconds=seconds, env=self._env()).out

    def patch_nodes(self, names: Sequence[str], patch: str) -> None:
        """Apply a merge patch to each node. If any patch is rejected, try the remaining nodes, then raise ProgramError."""
        argv = self._argv("patch", f"--field-manager={MANAGER}", "--type=merge", f"--patch={patch}")
        trace.log_command(self.host.name, [*argv, "nodes", *names])
        self.host.call(calls.kubectl_patch, argv, nodes=names, env=self._env(), seconds=KUBECTL_SECONDS + len(names))

    def get(self, shape: type[T], *args: str, seconds: float = KUBECTL_SECONDS) -> T:
        """Run ``kubectl get`` and decode the output as the struct type ``shape``. Raises RequorumError on failure."""
        return self._read(shape, [*args, "-o=json"], seconds)

    def items(self, path: str, *, selector: str = "", page_size: int = PAGE_SIZE) -> Iterator[Object]:
        """Yield the objects at an API path that match a field selector. Raises RequorumError on failure.

        Each page is a separate call, because ``kubectl get`` would collect all pages in memory before printing.
        """
        token = ""
        for _ in range(MAX_PAGES):
            query = urlencode({"limit": page_size, "fieldSelector": selector, "continue": token})
            page = self._read(Page, [f"--raw={self._server_path}{path}?{query}"], KUBECTL_SECONDS)
            kind = page.kind.removesuffix("List")
            yield from (msgspec.structs.replace(item, kind=kind) for item in page.items)
            if not (token := page.metadata.next_page):
                return
        raise RequorumError(f"{self}: listing {path} exceeded the limit of {MAX_PAGES} pages")

    @contextlib.contextmanager
    def translate_errors(self) -> Iterator[None]:
        """Convert a failed call or an invalid response to a RequorumError that names the host and kubeconfig."""
        try:
            yield
        except commands.ProgramError as err:
            raise RequorumError(f"{self}: {commands.last_line(err.detail) or err.outcome}") from err
        except (msgspec.DecodeError, ValueError, RecursionError) as err:
            raise RequorumError(f"{self}: the response cannot be parsed: {err}") from err

    @functools.cached_property
    def _server_path(self) -> str:
        """The path prefix of the API server's URL, which ``kubectl get --raw`` omits but a proxy may need for routing."""
        with self.translate_errors():
            server = self.run("config", "view", "--minify", "-o=jsonpath={.clusters[0].cluster.server}").strip()
            return urlsplit(server if "://" in server else f"//{server}").path.rstrip("/")

    def _read(self, shape: type[T], args: Sequence[str], seconds: float) -> T:
        argv = self._argv("get", *args)
        trace.log_command(self.host.name, argv)
        with self.translate_errors():
            text = self.host.call(calls.kubectl_get, argv, fields=fields_of(shape), env=self._env(), seconds=seconds)
            return decoding.from_json(text, shape)

    def _argv(self, *args: str) -> list[str]:
        return ["kubectl", *([f"--kubeconfig={self.kubeconfig}"] if self.kubeconfig else []), *args]

    def _env(self) -> dict[str, str]:
        if self.host.local:  # credential plugins need the operator's variables
            return {**os.environ, "PATH": _local_path()}
        return {"KUBECACHEDIR": "/dev/null", "PATH": ":".join(DIRECTORIES)}


def _local_path() -> str:
    return os.pathsep.join(filter(None, [os.environ.get("PATH"), *DIRECTORIES]))


def candidates(kubeconfig: str, hosts: Sequence[Connection]) -> Iterator[Kubectl]:
    """Yield the kubectl clients to try, in order.

    If ``kubeconfig`` is given, use only that. Otherwise try each host's admin.conf, then the operator's default.
    """
    for host in () if kubeconfig else hosts:
        if host.call(files.check_exists, Path(ADMIN_KUBECONFIG)):
            yield Kubectl(host=host, kubeconfig=ADMIN_KUBECONFIG)
    if kubeconfig or shutil.which("kubectl", path=_local_path()):
        yield Kubectl(host=LocalConnection("this machine"), kubeconfig=kubeconfig)
