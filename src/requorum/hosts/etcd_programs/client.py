"""Run etcdctl on the local host. Secrets are passed in environment variables, never on the command line."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from requorum.base.shell import shell_scripts
from requorum.hosts import timeouts
from requorum.hosts.credentials import Credentials
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import commands, net

DIAL_SECONDS = 3.0
LOGIN_SECONDS = 10.0
"""The dial timeout for a password login, which must cover a bcrypt comparison and a raft round trip."""
_SNAPSHOT_ENV = {"GOGC": "800", "GOMAXPROCS": "1"}
"""Go's settings for saving a snapshot. With its tiny heap, etcdctl otherwise collects garbage every few megabytes."""
_PEM_PATH = "/proc/self/fd/3"


def client_flags(endpoint: str, ca: str, cert: str, key: str) -> list[str]:
    """Return the etcdctl flags for an endpoint and its TLS files."""
    flags = [f"--endpoints={endpoint}"]
    if endpoint.startswith("http://"):
        return flags  # etcdctl would load the files, although it does not use them
    if ca == net.UNVERIFIED:
        flags += ["--insecure-transport=false", "--insecure-skip-tls-verify"]
        ca = ""
    for name, value in (("cacert", ca), ("cert", cert), ("key", key)):
        if value:
            flags.append(f"--{name}={value}")
    return flags


@timeouts.composite
@timeouts.time_limit(7200.0)
def ctl(
    binaries: Binaries,
    flags: Sequence[str],
    args: Sequence[str],
    *,
    seconds: float,
    cwd: str | None = None,
    login: Credentials | None = None,
) -> str:
    """Run etcdctl and return its output. Raises ProgramError if it fails.

    A certificate in ``login`` overrides the one in ``flags``.
    """
    argv, env, dial = [binaries.etcdctl, *flags], {"ETCDCTL_API": "3"}, min(seconds, DIAL_SECONDS)
    if list(args[:2]) == ["snapshot", "save"]:
        env.update(_SNAPSHOT_ENV)
    if login and login.password:
        env.update(ETCDCTL_USER=login.user, ETCDCTL_PASSWORD=login.password)
        dial = LOGIN_SECONDS
    elif login and login.pem:
        env.update(REQUORUM_PEM=login.pem)
        script = shell_scripts.load("hosts/etcd_programs/scripts/run_with_pem.sh")
        argv = ["sh", "-c", script, "sh", *argv, f"--cert={_PEM_PATH}", f"--key={_PEM_PATH}"]
    elif login:
        argv += [f"--cert={login.cert}", f"--key={login.key}"]
    argv += [f"--command-timeout={seconds:.0f}s", f"--dial-timeout={dial:.0f}s", *args]
    return commands.run(argv, seconds=seconds + dial + 2, env=env, cwd=cwd).out


@timeouts.composite
@timeouts.time_limit(7200.0)
def ctl_json(
    binaries: Binaries,
    flags: Sequence[str],
    args: Sequence[str],
    *,
    seconds: float,
    cwd: str | None = None,
    login: Credentials | None = None,
) -> Any:
    """Run etcdctl and return its parsed JSON output. Raises ProgramError if it fails or prints invalid JSON."""
    output = ctl(binaries, flags, ["-w=json", *args], seconds=seconds, cwd=cwd, login=login)
    try:
        return json.loads(output)
    except ValueError as err:
        raise commands.ProgramError([binaries.etcdctl, *flags, *args], "did not print JSON", output) from err
