"""Access to Kubernetes through kubectl: the operator's, or the one on a control-plane host."""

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

from requorum import decoding
from requorum.errors import RequorumError
from requorum.hosts import trace
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import commands, cri, files
from requorum.kubernetes import calls
from requorum.kubernetes.objects import MANAGER, Object, Page, fields_of

T = TypeVar("T")
ADMIN = "/etc/kubernetes/admin.conf"
SECONDS = 30.0
DIRECTORIES = (*cri.FOLDERS, "/snap/bin")
PAGE_SIZE = 250
MAX_PAGES = 2000
"""Ends a list whose server never stops sending continue tokens."""


@dataclass(frozen=True, kw_only=True)
class Kubectl:
    """kubectl on a host. ``kubeconfig`` is empty for the operator's default."""

    host: Connection
    kubeconfig: str

    def __str__(self) -> str:
        return f"kubectl on {self.host.name}" + (f" with {self.kubeconfig}" if self.kubeconfig else "")

    def run(self, *words: str, seconds: float = SECONDS) -> str:
        """Return kubectl's output; raises ProgramError."""
        return self.host.call(commands.run, self._argv(*words), seconds=seconds, env=self._env()).out

    def patch_nodes(self, names: Sequence[str], patch: str) -> None:
        """Apply a merge patch to each node. Raises ProgramError; a rejected patch does not stop the others."""
        argv = self._argv("patch", f"--field-manager={MANAGER}", "--type=merge", f"--patch={patch}")
        trace.command(self.host.name, [*argv, "nodes", *names])
        self.host.call(calls.kubectl_patch, argv, nodes=names, env=self._env(), seconds=SECONDS + len(names))

    def get(self, shape: type[T], *words: str, seconds: float = SECONDS) -> T:
        """Return the fields of an object that ``shape`` declares; raises RequorumError."""
        return self._read(shape, [*words, "-o=json"], seconds)

    def items(self, path: str, *, selector: str = "", page_size: int = PAGE_SIZE) -> Iterator[Object]:
        """Yield the objects at an API path that match a field selector; raises RequorumError.

        Each page is a call of its own, because ``kubectl get`` collects all its pages in memory before it prints.
        """
        token = ""
        for _ in range(MAX_PAGES):
            query = urlencode({"limit": page_size, "fieldSelector": selector, "continue": token})
            page = self._read(Page, [f"--raw={self._server_path}{path}?{query}"], SECONDS)
            kind = page.kind.removesuffix("List")
            yield from (msgspec.structs.replace(item, kind=kind) for item in page.items)
            if not (token := page.metadata.next_page):
                return
        raise RequorumError(f"{self}: the list {path} has more than {MAX_PAGES} pages")

    @contextlib.contextmanager
    def reporting(self) -> Iterator[None]:
        """Turn a failed call or an unreadable answer into a RequorumError that names this kubectl."""
        try:
            yield
        except commands.ProgramError as err:
            raise RequorumError(f"{self}: {commands.last_line(err.detail) or err.what}") from err
        except (msgspec.DecodeError, ValueError, RecursionError) as err:
            raise RequorumError(f"{self}: its answer cannot be read: {err}") from err

    @functools.cached_property
    def _server_path(self) -> str:
        """Return the path in the server's URL. A proxy may select the cluster by it, and ``--raw`` drops it."""
        with self.reporting():
            server = self.run("config", "view", "--minify", "-o=jsonpath={.clusters[0].cluster.server}").strip()
            return urlsplit(server if "://" in server else f"//{server}").path.rstrip("/")

    def _read(self, shape: type[T], words: Sequence[str], seconds: float) -> T:
        argv = self._argv("get", *words)
        trace.command(self.host.name, argv)
        with self.reporting():
            text = self.host.call(calls.kubectl_get, argv, fields=fields_of(shape), env=self._env(), seconds=seconds)
            return decoding.from_json(text, shape)

    def _argv(self, *words: str) -> list[str]:
        return ["kubectl", *([f"--kubeconfig={self.kubeconfig}"] if self.kubeconfig else []), *words]

    def _env(self) -> dict[str, str]:
        if self.host.local:  # credential plugins need the operator's variables
            return {**os.environ, "PATH": _local_path()}
        return {"KUBECACHEDIR": "/dev/null", "PATH": ":".join(DIRECTORIES)}


def _local_path() -> str:
    return os.pathsep.join(filter(None, [os.environ.get("PATH"), *DIRECTORIES]))


def candidates(kubeconfig: str, hosts: Sequence[Connection]) -> Iterator[Kubectl]:
    """The ways to try: only a kubeconfig that was named; else each host's admin.conf, then the operator's own."""
    for host in () if kubeconfig else hosts:
        if host.call(files.there, Path(ADMIN)):
            yield Kubectl(host=host, kubeconfig=ADMIN)
    if kubeconfig or shutil.which("kubectl", path=_local_path()):
        yield Kubectl(host=LocalConnection("this machine"), kubeconfig=kubeconfig)
