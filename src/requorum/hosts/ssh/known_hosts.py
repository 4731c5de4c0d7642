"""Host keys that nobody has recorded yet: asked about once, for all hosts, as ssh does for each.

ssh itself says where it looks a key up (``ssh -G``), and fetches the keys, whatever the way to the hosts. No host is trusted by a
key that the operator has not accepted.
"""

import contextlib
import os
import re
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.hosts import activity
from requorum.hosts.parallel import parallel_map, process_limit
from requorum.hosts.ssh import client, logins
from requorum.hosts.ssh.address import Address

SECONDS = 20.0
LOOKUPS = 8
"""The number of concurrent lookups in known_hosts files."""
UNCHECKED = ("no", "off", "false", "accept-new")
_ENTRY = re.compile(r"\d+ (?P<print>\S+) .* \((?P<kind>[A-Z0-9-]+)\)")


@dataclass(frozen=True, slots=True, kw_only=True)
class _New:
    """A host whose key ssh finds in no file, the ``file`` to record it in, the ``lines`` for that, and what to compare."""

    name: str
    address: Address
    file: Path
    lines: str = ""
    fingerprint: str = ""


def record(addresses: Mapping[str, Address], accept: Callable[[str], bool]) -> None:
    """Let the operator compare the keys of hosts that ssh has never seen; what ``accept`` says yes to is recorded where ssh looks
    for it. Hosts that others are reached through come first."""
    remote = {name: address for name, address in addresses.items() if not address.local}
    ways = {address.via.host: address.via for address in remote.values() if address.via is not None}
    for some in (ways, remote):
        found = [
            new for new in parallel_map(_unrecorded, some.items(), limit=process_limit(LOOKUPS)) if new is not None
        ]
        asked = [new for new in parallel_map(_with_key, found, limit=process_limit()) if new.lines]
        if asked and accept(_question(asked)):
            for new in asked:
                _write(new)


def _question(asked: Sequence[_New]) -> str:
    """A line for each host, short enough for any terminal."""
    who = "this host" if len(asked) == 1 else f"these {len(asked)} hosts"
    return "\n".join([f"ssh has never seen {who}:", *(f"  {new.fingerprint}  {new.name}" for new in asked)])


def _unrecorded(named: tuple[str, Address]) -> _New | None:
    """A host whose key is in none of the files that ssh would look at; None as well where ssh does not say."""
    name, address = named
    ssh, *words = client.client_args(address, Path("none"), master=False)
    settings: dict[str, str] = {}
    for line in _run([ssh, "-G", *words]).splitlines():
        key, _, value = line.partition(" ")
        settings.setdefault(key, value)
    files = [Path(word).expanduser() for word in settings.get("userknownhostsfile", "").split()]
    if not files or settings.get("stricthostkeychecking") in UNCHECKED or "knownhostscommand" in settings:
        return None
    host, port = settings.get("hostname", address.host), settings.get("port", "22")
    entry = settings.get("hostkeyalias") or (host if port == "22" else f"[{host}]:{port}")
    everywhere = [*files, *(Path(word) for word in settings.get("globalknownhostsfile", "").split())]
    if any(_run(["ssh-keygen", "-F", entry, "-f", str(path)]) for path in everywhere if path.is_file()):
        return None
    return _New(name=name, address=address, file=files[0])


def _with_key(new: _New) -> _New:
    """The same with the key that the host shows; nobody logs in for that."""
    with tempfile.TemporaryDirectory(prefix="rq-") as folder, activity.waiting(new.name, lambda: "ssh host key"):
        path = Path(folder, "keys")
        # ssh hands out a key only by accepting it: into this file, which no connection looks at, and without logging in.
        first = [f"UserKnownHostsFile={path}", "GlobalKnownHostsFile=/dev/null", "StrictHostKeyChecking=accept-new"]
        first += ["UpdateHostKeys=no", "PreferredAuthentications=none"]
        argv = [*client.client_args(new.address, Path("none"), master=False, first=first), "true"]
        with contextlib.suppress(client.Dropped, OSError, subprocess.SubprocessError):  # the login will report it
            logins.retrying(lambda: _fetch_key(new, argv, path))
        lines = path.read_text() if path.is_file() else ""
        prints = _ENTRY.findall(_run(["ssh-keygen", "-l", "-f", str(path)])) if lines else []
    return _New(
        name=new.name,
        address=new.address,
        file=new.file,
        lines=lines,
        fingerprint=", ".join(f"{kind} {fingerprint}" for fingerprint, kind in prints),
    )


def _fetch_key(new: _New, argv: Sequence[str], path: Path) -> None:
    """Run ssh to store a host's key in ``path``; raises Dropped."""
    with logins.LIMITER.slot():
        began = time.monotonic()
        done = subprocess.run(argv, capture_output=True, timeout=SECONDS, check=False, stdin=subprocess.DEVNULL)
    seconds = time.monotonic() - began
    error = client.login_error(new.name, new.address, done.stderr.decode(errors="replace"), seconds)
    if path.is_file():
        logins.LIMITER.succeeded(seconds)
    elif isinstance(error, client.Dropped):
        raise error


def _write(new: _New) -> None:
    new.file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with new.file.open("a+b") as file:
        if file.tell():
            file.seek(-1, os.SEEK_END)
            if file.read(1) != b"\n":  # or the operator's last entry would be lost
                file.write(b"\n")
        file.write(new.lines.encode())


def _run(words: Sequence[str]) -> str:
    """What a program prints; nothing where it fails, or hangs."""
    try:
        done = subprocess.run(
            words, capture_output=True, text=True, timeout=SECONDS, check=False, stdin=subprocess.DEVNULL
        )
    except (OSError, subprocess.SubprocessError):
        return ""
    return done.stdout if done.returncode == 0 else ""
