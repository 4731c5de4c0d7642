"""Set signing up for ``backup schedule --sign``: create a key, and name it in the inventory."""

import contextlib
import json
import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import RequorumError, UsageError
from requorum.base.runtime.state import state_directory
from requorum.features.backups.commands.schedule import plan
from requorum.features.backups.stores import signatures
from requorum.hosts.system import files
from requorum.inventory.backups import Signing
from requorum.operations.hosts import HostSelection

_SECTION = re.compile(rb"(?m)^backups:[ \t]*(?:#[^\r\n]*)?(\r?\n)(?=(?:[ \t]*(?:#.*)?\r?\n)*( +)\w)")
"""The first line of the section in block style, its line ending, and the indentation of its keys."""


@contextlib.contextmanager
def with_signer(at: HostSelection, *, dry_run: bool) -> Iterator[None]:
    """Give the inventory a signer, unless it has one. Raises UsageError if the operator must edit the inventory.

    If the block fails, the signer is taken out again. The installed timers would otherwise write untrusted backups.
    """
    at = replace(at, cluster="")
    inventory = at.inventory()
    plan.require_schedule(inventory.backups)
    if inventory.backups.signing:
        yield
        return
    # Inventories are often under version control, so the key is not put beside one.
    path = state_directory().absolute() / "signing" / f"{inventory.backup_name}.key"
    if dry_run:
        at.tell(f"note: the real command creates the signing key {path}, and names it in {inventory.path}")
        yield
        return
    try:
        if not path.exists():
            files.make_dir(path.parent)
            files.write_durably(path, signatures.new_key())
    except OSError as err:
        raise UsageError(f"cannot write {path}: {err.strerror}", changed="nothing was changed") from err
    signing = Signing(signers=(signatures.SigningKey(path).public,), key=str(path))
    lines = [f"signers: {json.dumps(signing.signers)}", f"signing_key: {json.dumps(signing.key, ensure_ascii=False)}"]
    if not (old := _add_lines(at, inventory.path, lines, signing)):
        raise UsageError(
            f"cannot add the signer to {inventory.path}",
            changed=f"only the key {path} was created",
            hint=f"add `{lines[0]}` and `{lines[1]}` to the backup settings, and repeat the command",
        )
    try:
        yield
    except RequorumError:
        _overwrite(inventory.path, old)
        raise
    at.tell(f"note: created the signing key {path}, and named it in {inventory.path}; keep a copy of the inventory")
    at.tell("note: earlier backups count again only once they are signed; see `requorum backup sign --all --dry-run`")


def _add_lines(at: HostSelection, path: Path, lines: list[str], expected: Signing) -> bytes | None:
    """Add lines to the backup settings. Return the file's earlier content, or None if it is unchanged."""
    with contextlib.suppress(OSError):
        old = path.read_bytes()
        if match := _SECTION.search(old):
            added = b"".join(match[2] + line.encode() + match[1] for line in lines)
            with contextlib.suppress(UsageError, OSError):
                _overwrite(path, old[: match.end()] + added + old[match.end() :])
                if at.inventory().backups.signing == expected:
                    return old
            _overwrite(path, old)
    return None


def _overwrite(path: Path, content: bytes) -> None:
    """Keep the file's owner, mode and links. It is cut last, so that a full disk cannot leave it empty."""
    with path.open("r+b") as file:
        file.write(content)
        file.truncate()
