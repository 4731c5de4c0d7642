"""Ask the operator to accept unknown host keys in a batch, instead of prompting for each host.

``ssh -G`` reports which known_hosts files apply. The keys are fetched with ssh itself, so any proxy configuration
works. A key is never trusted unless the operator accepts it.
"""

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
from requorum.hosts.ssh import client, config, logins
from requorum.hosts.ssh.address import Address

COMMAND_SECONDS = 20.0
MAX_LOOKUPS = 8
"""The number of concurrent lookups in known_hosts files."""
UNCHECKED = ("no", "off", "false", "accept-new")
_ENTRY = re.compile(r"\d+ (?P<print>\S+) .* \((?P<kind>[A-Z0-9-]+)\)")


@dataclass(frozen=True, slots=True, kw_only=True)
class _UnknownHost:
    """A host whose key is not in any known_hosts file.

    - ``file``: the known_hosts file to add the key to.
    - ``lines``: the entries to add.
    - ``fingerprint``: the fingerprint for the operator to verify.
    - ``dropped``: whether the connection was closed before the key arrived, possibly by a busy server.
    """

    name: str
    address: Address
    file: Path
    lines: str = ""
    fingerprint: str = ""
    dropped: bool = False


def confirm_new_keys(addresses: Mapping[str, Address], accept: Callable[[str], bool]) -> None:
    """Pass the fingerprints of unknown hosts to ``accept``, and add their keys to known_hosts if it returns True.

    Bastions are handled first, because the other hosts are reached through them.
    """
    remote = {name: address for name, address in addresses.items() if address.uses_ssh}
    bastions = {address.via.host: address.via for address in remote.values() if address.via is not None}
    for group in (bastions, remote):
        unknown = [
            host
            for host in parallel_map(_find_unknown, group.items(), limit=process_limit(MAX_LOOKUPS))
            if host is not None
        ]
        fetched = _fetch_keys(unknown)
        if fetched and accept(_prompt_text(fetched)):
            for host in fetched:
                _append_key(host)


def _prompt_text(fetched: Sequence[_UnknownHost]) -> str:
    """Return the prompt that lists the fingerprints of unknown hosts, one per line."""
    subject = "this host" if len(fetched) == 1 else f"these {len(fetched)} hosts"
    return "\n".join(
        [f"ssh has no recorded key for {subject}:", *(f"  {host.fingerprint}  {host.name}" for host in fetched)]
    )


def _find_unknown(named_address: tuple[str, Address]) -> _UnknownHost | None:
    """Return the host if its key is missing from known_hosts.

    Return None if the key is known, if ssh does not require a known_hosts entry, or if ssh's settings cannot be read.
    """
    name, address = named_address
    settings = config.settings_for(address)
    files = [Path(word).expanduser() for word in settings.get("userknownhostsfile", "").split()]
    if not files or settings.get("stricthostkeychecking") in UNCHECKED or "knownhostscommand" in settings:
        return None
    host, port = settings.get("hostname", address.host), settings.get("port", "22")
    entry = settings.get("hostkeyalias") or (host if port == "22" else f"[{host}]:{port}")
    all_files = [*files, *(Path(word) for word in settings.get("globalknownhostsfile", "").split())]
    if any(_run(["ssh-keygen", "-F", entry, "-f", str(path)]) for path in all_files if path.is_file()):
        return None
    return _UnknownHost(name=name, address=address, file=files[0])


def _fetch_keys(unknown: Sequence[_UnknownHost]) -> list[_UnknownHost]:
    """Return the hosts whose keys could be fetched, with those keys.

    The other fetches can keep a slow server busy for longer than the retries of one fetch last. A drop behind a slow
    bastion also comes too late to count as LoginDropped. So dropped fetches are repeated until a round gains no key.
    """
    hosts = {host.name: host for host in parallel_map(_with_key, unknown, limit=process_limit())}
    while dropped := [host for host in hosts.values() if host.dropped]:
        repeated = parallel_map(_with_key, dropped, limit=process_limit())
        hosts.update((host.name, host) for host in repeated)
        if not any(host.lines for host in repeated):
            break
    return [host for host in hosts.values() if host.lines]


def _with_key(host: _UnknownHost) -> _UnknownHost:
    """Return a copy of ``host`` with the key that the server presents. This does not log in."""
    with tempfile.TemporaryDirectory(prefix="rq-") as directory, activity.waiting(host.name, lambda: "ssh host key"):
        path = Path(directory, "keys")
        # ssh reveals a key only by accepting it, so accept it into a temporary file that no real connection uses.
        options = [f"UserKnownHostsFile={path}", "GlobalKnownHostsFile=/dev/null", "StrictHostKeyChecking=accept-new"]
        options += ["UpdateHostKeys=no", "PreferredAuthentications=none"]
        argv = [*client.client_args(host.address, Path("none"), master=False, overrides=options), "true"]
        try:
            dropped = client.closed_without_reason(logins.retry_dropped(lambda: _fetch_key(host, argv, path)))
        except client.LoginDropped:
            dropped = True
        except (OSError, subprocess.SubprocessError):  # the login will report it
            dropped = False
        lines = path.read_text() if path.is_file() else ""
        fingerprints = _ENTRY.findall(_run(["ssh-keygen", "-l", "-f", str(path)])) if lines else []
    return _UnknownHost(
        name=host.name,
        address=host.address,
        file=host.file,
        lines=lines,
        fingerprint=", ".join(f"{kind} {fingerprint}" for fingerprint, kind in fingerprints),
        dropped=dropped and not lines,
    )


def _fetch_key(host: _UnknownHost, argv: Sequence[str], path: Path) -> str:
    """Run ssh to save a host's key in ``path``, and return its stderr. Raises LoginDropped on an immediate drop."""
    with logins.LIMITER.slot():
        began = time.monotonic()
        result = subprocess.run(
            argv, capture_output=True, timeout=COMMAND_SECONDS, check=False, stdin=subprocess.DEVNULL
        )
    seconds = time.monotonic() - began
    errors = result.stderr.decode(errors="replace")
    error = client.login_error(host.name, host.address, errors, seconds)
    if path.is_file():
        logins.LIMITER.record_success(seconds)
    elif isinstance(error, client.LoginDropped):
        raise error
    return errors


def _append_key(host: _UnknownHost) -> None:
    host.file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with host.file.open("a+b") as file:
        if file.tell():
            file.seek(-1, os.SEEK_END)
            if file.read(1) != b"\n":  # otherwise the new entry would corrupt the last existing one
                file.write(b"\n")
        file.write(host.lines.encode())


def _run(args: Sequence[str]) -> str:
    """Return a program's output, or an empty string if it fails or times out."""
    try:
        result = subprocess.run(
            args, capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False, stdin=subprocess.DEVNULL
        )
    except (OSError, subprocess.SubprocessError):
        return ""
    return result.stdout if result.returncode == 0 else ""
