"""Set up a pod's inventory, ssh client and credentials from its spec and mounted Secrets."""

import os
import shlex
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

from requorum.base.errors import RequorumError, UsageError
from requorum.base.serialization import decoding, yaml_writer
from requorum.features.fleet.jobs import protocol
from requorum.features.fleet.jobs.portable import PodInventory
from requorum.features.fleet.model import JobSettings
from requorum.inventory import backup_section, hooks
from requorum.operations.credentials import EtcdAuth
from requorum.operations.hosts import HostSelection

_DEFAULT_KEY = "ssh-privatekey"
_MAX_KEYS = 50
"""ssh refuses to start with more than 100 keys, including those in the operator's configuration."""


def prepare() -> HostSelection:
    """Write the inventory and ssh's files, set PATH, and return the connection options.

    Raises UsageError if the pod's spec or the ssh Secret is incomplete.
    """
    pod, home = _load(), protocol.locate(protocol.HOME)
    try:
        ssh, files = _read_secret(protocol.SSH_SECRET), _read_secret(protocol.FILES_SECRET)
        _set_up_ssh(home, ssh, pod.keys)
        inventory = _write_inventory(home / "inventory", pod, files)
    except OSError as err:
        raise RequorumError(
            f"cannot set up the pod: {err}", hint="compare the pod's volumes with `requorum fleet manifests`"
        ) from err
    password = os.fsdecode(ssh.get("sudo-password", b"")).rstrip("\r\n")
    return HostSelection(
        inventory_path=inventory,
        password=(lambda: password) if password else str,  # any other function adds -K to suggested commands
        etcd_auth=_etcd_auth(),
        identities=tuple(protocol.locate(protocol.FILES_SECRET) / name for name in files if name.endswith("identity")),
    )


def notes() -> tuple[str, ...]:
    """Return a note for each part of the original inventory that this pod cannot use."""
    return tuple(_load().notes)


def warnings() -> tuple[str, ...]:
    """Return a warning for each hook whose command is not in the mounted Secret."""
    missing = (key for key in _load().hook_keys if not (protocol.locate(protocol.FILES_SECRET) / key).is_file())
    return tuple(f"a Job cannot run a hook until the key {key} of `files_secret` holds its command" for key in missing)


def _load() -> PodInventory:
    try:
        return decoding.from_json(os.environ.get(protocol.INVENTORY_VARIABLE, ""), PodInventory)
    except decoding.ERRORS as err:
        raise UsageError(
            f"{protocol.INVENTORY_VARIABLE} is missing or invalid",
            hint="create the Job with a fleet command, and use the image of the same version",
        ) from err


def _read_secret(mount: str) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in sorted(protocol.locate(mount).glob("*")) if path.is_file()}


def _write(path: Path, content: bytes, mode: int = 0o600) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.touch(mode)
    path.write_bytes(content)


def _set_up_ssh(home: Path, secret: Mapping[str, bytes], preferred: Sequence[str]) -> None:
    """Copy the Secret with the modes that ssh requires, and put a wrapper for ssh first in PATH.

    The wrapper also covers stores and ProxyCommands. Its options come first, so no others can override them.
    """
    keys = [name for name in (*preferred, _DEFAULT_KEY, *secret) if b"PRIVATE KEY-----" in secret.get(name, b"")]
    if not keys or not secret.get("known_hosts", b"").strip():
        raise UsageError(
            f"the ssh Secret has no {'known_hosts' if keys else 'private key'}",
            hint=f"the Secret that `kubernetes.ssh_secret` names (default: {JobSettings().ssh_secret}) needs the keys "
            f"{_DEFAULT_KEY} and known_hosts; delete it, and create it again with both",
        )
    program = shutil.which("ssh")
    if not program:
        raise UsageError("the image has no ssh client", hint="set `kubernetes.image` to requorum's image")
    directory, config = home / ".ssh", home / "ssh_config"
    for name, content in secret.items():  # ssh rejects a key with CRLF or without a final newline
        _write(directory / name, content.replace(b"\r\n", b"\n").rstrip() + b"\n")
    strict = ["StrictHostKeyChecking=yes", f'UserKnownHostsFile="{directory}/known_hosts"', "BatchMode=yes"]
    identities = [f'IdentityFile "{directory / name}"' for name in dict.fromkeys(keys)][:_MAX_KEYS]
    # A ProxyJump inherits only the configuration file, so that repeats the options.
    _write(config, "\n".join([*strict, f'Include "{directory}/config"', *identities, ""]).encode())
    argv = [program, "-F", str(config), *(f"-o{option}" for option in strict)]
    _write(home / "bin/ssh", f'#!/bin/sh\nexec {shlex.join(argv)} "$@"\n'.encode(), 0o700)
    os.environ["PATH"] = os.pathsep.join([str(home / "bin"), *os.get_exec_path()])


def _write_inventory(directory: Path, pod: PodInventory, files: Mapping[str, bytes]) -> Path:
    commands = [(hook, "command") for hook in pod.document.get(hooks.KEY, ())]
    for entry, field in (*commands, (pod.document.get(backup_section.KEY, {}), "heartbeat")):
        if isinstance(key := entry.get(field), str):
            missing = shlex.join(["echo", f"add the key {key} to the Secret that kubernetes.files_secret names"])
            entry[field] = ["sh", "-ec", files.get(key, b"").decode(errors="replace") or f"{missing}; exit 127"]
    for name, text in pod.certificates.items():
        _write(directory / name, text.encode())
    path = directory / "requorum.yaml"
    _write(path, yaml_writer.config(pod.document).encode())
    return path


def _etcd_auth() -> EtcdAuth:
    user, password_file, cert, key = (
        os.environ.get(f"REQUORUM_ETCD_{name}", "") for name in ("USER", "PASSWORD_FILE", "CERT", "KEY")
    )
    return EtcdAuth(user=user, password_file=Path(password_file) if password_file else None, cert=cert, key=key)
