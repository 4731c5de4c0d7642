"""Kubernetes is asked and told through kubectl: the operator's, or the one on a control-plane host."""

import os
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import msgspec

from requorum import decoding
from requorum.errors import RequorumError
from requorum.hosts import files, programs
from requorum.hosts.connection import Connection, Here

T = TypeVar("T")
ADMIN = "/etc/kubernetes/admin.conf"
SECONDS = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Kubectl:
    """The program on a host, with a kubeconfig; that is empty for the operator's default."""

    host: Connection
    kubeconfig: str

    def __str__(self) -> str:
        return f"kubectl on {self.host.name}" + (f" with {self.kubeconfig}" if self.kubeconfig else "")

    def run(self, *words: str, seconds: float = SECONDS) -> str:
        """What it prints; raises ProgramError. On this machine it gets the operator's variables, for plugins that log in."""
        named = [f"--kubeconfig={self.kubeconfig}"] if self.kubeconfig else []
        env = dict(os.environ) if self.host.local else {"KUBECACHEDIR": "/dev/null"}
        return self.host.call(programs.run, ["kubectl", *named, *words], seconds=seconds, env=env).out

    def tell(self, *words: str, seconds: float = SECONDS) -> str:
        """The same; raises RequorumError."""
        try:
            return self.run(*words, seconds=seconds)
        except programs.ProgramError as err:
            raise RequorumError(f"{self}: {programs.last_line(err.detail) or err.what}") from err

    def get(self, shape: type[T], *words: str, seconds: float = SECONDS) -> T:
        """Objects, as far as a shape has fields for them; raises RequorumError."""
        try:
            return decoding.from_json(self.tell("get", *words, "-o=json", seconds=seconds), shape)
        except (msgspec.DecodeError, RecursionError) as err:
            raise RequorumError(f"{self}: its answer cannot be read: {err}") from err


def candidates(kubeconfig: str, hosts: Sequence[Connection]) -> Iterator[Kubectl]:
    """The ways to try: only a kubeconfig that was named; else each host's admin.conf, then the operator's own."""
    for host in () if kubeconfig else hosts:
        if host.call(files.there, Path(ADMIN)):
            yield Kubectl(host=host, kubeconfig=ADMIN)
    if kubeconfig or shutil.which("kubectl"):
        yield Kubectl(host=Here("this machine"), kubeconfig=kubeconfig)
