"""Decrypt age files with the operator's identities. No message includes any part of a key."""

import functools
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Any

from requorum.datafiles import failures
from requorum.datafiles.failures import CannotUnpack
from requorum.datafiles.workspace import Workspace, head_of

MAX_IDENTITY_BYTES = 1 << 20
_COMMAND = "age -d -i KEY -o backup FILE"
_ADD_KEY = "add `--identity FILE` with the backup's private key"
_CHANGE_KEY = "change `--identity` to the file that has the backup's private key"
_LOCK = threading.Lock()


def decrypt(file: IO[bytes], identities: Sequence[Path], workspace: Workspace) -> IO[bytes]:
    """Return the decrypted file, once all of it has been authenticated. Raises CannotUnpack on failure."""
    import pyrage

    keys = keys_for(head_of(file), identities)
    writer = _Writer(workspace)
    file.seek(0)
    try:
        pyrage.decrypt_io(file, writer, keys)
    except pyrage.DecryptError as err:
        problem = f"the age file cannot be decrypted with {', '.join(map(str, identities))} ({err})"
        writer.error = writer.error or CannotUnpack("wrong-identity", problem, _CHANGE_KEY)
    except OSError:
        detail = "the identity matches, but the file is truncated or altered"
        writer.error = writer.error or failures.damaged("age", _COMMAND, detail)
    if writer.error:
        writer.file.close()
        raise writer.error
    return writer.file


def keys_for(head: bytes, identities: Sequence[Path]) -> list[Any]:
    """Return the keys to try on an age file that starts with ``head``. Raises CannotUnpack if none can work."""
    header, end, _ = head.partition(b"\n--- ")
    if not end:
        raise failures.damaged("age", _COMMAND, "the header is incomplete")
    if b"\n-> scrypt " in header:
        raise failures.unsupported("a file that age encrypted with a passphrase", "age -d -o backup FILE")
    return _load_all(identities)


def require_identity(recipients: Sequence[str], identities: Sequence[Path]) -> None:
    """Raise CannotUnpack unless an identity can decrypt what is encrypted to ``recipients``."""
    import pyrage

    keys = _load_all(identities)
    try:
        kinds = [pyrage.ssh if text.startswith("ssh-") else pyrage.x25519 for text in recipients]
        public = [kind.Recipient.from_str(text) for kind, text in zip(kinds, recipients, strict=True)]
        pyrage.decrypt(pyrage.encrypt(b"", public), keys)
    except pyrage.DecryptError as err:
        problem = f"the backup cannot be decrypted with {', '.join(map(str, identities))}"
        raise CannotUnpack("wrong-identity", problem, _CHANGE_KEY) from err
    except (pyrage.RecipientError, pyrage.EncryptError):
        pass  # only the file itself can tell


def _load_all(identities: Sequence[Path]) -> list[Any]:
    if not identities:
        raise CannotUnpack("no-identity", "the file is encrypted with age", _ADD_KEY)
    return [key for path in identities for key in _load(path)]


class _Writer:
    """The destination of the plaintext. It keeps its own error, which pyrage would replace or drop."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace
        self.file = workspace.new_file()
        self.error: BaseException | None = None

    def write(self, block: bytes) -> int:
        try:
            self._workspace.append(self.file, block)
        except BaseException as err:
            self.error = self.error or err
            raise OSError from err
        return len(block)

    def flush(self) -> None:
        """Do nothing, because every write is flushed."""


def _load(path: Path) -> list[Any]:
    import pyrage

    try:
        with _LOCK:
            raw = _read(path) if path.is_file() else _read_pipe(path)
    except OSError as err:
        raise CannotUnpack("wrong-identity", f"cannot read the identity {path}: {err.strerror}", _CHANGE_KEY) from None
    lines = [line.strip() for line in raw.decode("utf-8-sig", "replace").splitlines()]
    try:
        if b"PRIVATE KEY-----" in raw:
            return [pyrage.ssh.Identity.from_buffer(raw)]
        if keys := [pyrage.x25519.Identity.from_str(line) for line in lines if line.startswith("AGE-SECRET-KEY-1")]:
            return keys
    except pyrage.IdentityError:
        pass
    raise CannotUnpack(
        "wrong-identity",
        f"the identity {path} is not an unencrypted X25519 or ssh private key",
        f"{_CHANGE_KEY}; for other kinds of key, run `{_COMMAND}` {failures.SUPPLY_RESULT}",
    )


def _read(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(MAX_IDENTITY_BYTES)


_read_pipe = functools.cache(_read)
"""A reader that caches its result, because a pipe can be read only once."""
