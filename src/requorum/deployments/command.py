"""Recognize etcd and container engines by their names, and refuse a command that does not start a member.

:mod:`.wrappers.tracing` finds the command behind any wrappers.
"""

import os
import re
from collections.abc import Sequence

from requorum.base.errors import RequorumError
from requorum.base.shell.words import SHELLS

ENGINES = (
    *("docker", "podman", "nerdctl", "crictl", "ctr", "rkt", "runc", "crun", "systemd-nspawn", "lxc-start", "lxc"),
    *("docker-compose", "podman-compose", "conmon", "machinectl", "apptainer", "singularity"),
)
_ETCD = re.compile(r"etcd(?:[-_]?v?[0-9][0-9a-z._-]*)?")
_ETCD_IN_SCRIPT = re.compile(r"(?:^|[\s;&|({'\"`])(?:[\w./-]*/)?etcd(?:[-_]?v?[0-9][0-9a-z._-]*)?(?=$|[\s;&|)}'\"`\\])")
DATA_DIRS_HINT = (
    "find each member's data dir on its host; inspect the data dirs with `requorum survey DIR DIR DIR`, then "
    "build a snapshot from them with `requorum rebuild DIR DIR DIR -o FILE`"
)
DIRECT_START_HINT = "start etcd directly, for example with `ExecStart=/path/to/etcd` and flags or an env file"


class InContainer(RequorumError):
    """Raised when a command starts a container engine instead of etcd."""


def refuse_container(words: Sequence[str], location: str) -> None:
    """Raise InContainer if the command starts a container engine."""
    program = os.path.basename(words[0]) if words else ""
    if program in ENGINES:
        raise InContainer(
            f"{location}: etcd runs in a {program} container that requorum cannot recover in place",
            hint=f"paths in the container may not match paths on the host; {DATA_DIRS_HINT}",
        )


def is_etcd_name(path: str) -> bool:
    """Return whether a program is named ``etcd``, with or without a version."""
    return bool(_ETCD.fullmatch(os.path.basename(path)))


def refuse_proxy(words: Sequence[str], location: str) -> None:
    """Raise RequorumError if etcd's command line starts a proxy instead of a member."""
    if len(words) > 1 and words[1] in ("gateway", "grpc-proxy"):
        raise RequorumError(
            f"{location}: `etcd {words[1]}` is a proxy, not a cluster member",
            hint="remove this host from the list of etcd hosts",
        )


def mentions_etcd(words: Sequence[str]) -> bool:
    """Return whether a command appears to start etcd, even through a script that cannot be read."""
    if not words:
        return False
    if _ETCD.fullmatch(os.path.basename(words[0])):
        return True
    program = os.path.basename(words[0])
    if program == "env":
        return any(_ETCD.fullmatch(os.path.basename(word)) for word in words[1:])
    return program in SHELLS and any(_ETCD_IN_SCRIPT.search(word) for word in words[1:])
