"""Decrypt age files with the operator's identities. No message includes any part of a key."""

import contextlib
import re
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Any

from requorum import input_files
from requorum.datafiles import failures
from requorum.datafiles.failures import CannotUnpack
from requorum.datafiles.workspace import Workspace, head_of

MAX_IDENTITY_BYTES = 1 << 20
_COMMAND = "age -d -i KEY -o backup FILE"
_ADD_KEY = "add `--identity FILE` with the backup's private key"
_CHANGE_KEY = "change `--identity` to the file that has the backup's private key"
_KEY = re.compile(r"""["'\u2018\u201c]?(AGE-SECRET-KEY-1[0-9A-Z]+)["'\u2019\u201d]?\s*(?:#.*)?$""")
"""A line with a key, perhaps in quotes or before a comment."""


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
        writer.error = writer.error or _load_all(identities)[1] or CannotUnpack("wrong-identity", problem, _CHANGE_KEY)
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
    return _load_all(identities)[0]


def require_identity(recipients: Sequence[str], identities: Sequence[Path]) -> None:
    """Raise CannotUnpack unless an identity can decrypt what is encrypted to ``recipients``."""
    import pyrage

    keys, unusable = _load_all(identities)
    try:
        kinds = [pyrage.ssh if text.startswith("ssh-") else pyrage.x25519 for text in recipients]
        public = [kind.Recipient.from_str(text) for kind, text in zip(kinds, recipients, strict=True)]
        pyrage.decrypt(pyrage.encrypt(b"", public), keys)
    except pyrage.DecryptError as err:
        problem = f"the backup cannot be decrypted with {', '.join(map(str, identities))}"
        raise unusable or CannotUnpack("wrong-identity", problem, _CHANGE_KEY) from err
    except (pyrage.RecipientError, pyrage.EncryptError):
        pass  # only the file itself can tell


def _load_all(identities: Sequence[Path]) -> tuple[list[Any], CannotUnpack | None]:
    """Return the usable keys, and the first file's problem if there is one. A bad file must not disable a good key."""
    if not identities:
        raise CannotUnpack("no-identity", "the file is encrypted with age", _ADD_KEY)
    keys, problems = [], []
    for path in identities:
        try:
            keys += _load(path)
        except CannotUnpack as err:
            problems.append(err)
    if not keys:
        raise problems[0]
    return keys, next(iter(problems), None)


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
        raw = input_files.read_secret(path, MAX_IDENTITY_BYTES)
    except OSError as err:
        raise CannotUnpack("wrong-identity", f"cannot read the identity {path}: {err.strerror}", _CHANGE_KEY) from None
    text = raw.decode(input_files.encoding_of(raw), "replace").removeprefix("\ufeff")
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    with contextlib.suppress(pyrage.IdentityError):
        if "PRIVATE KEY-----" in text:
            begin = next((number for number, line in enumerate(lines) if line.startswith("-----BEGIN")), 0)
            encrypted = "Proc-Type:" in text  # its headers end at an empty line
            return [pyrage.ssh.Identity.from_buffer(raw if encrypted else "\n".join([*lines[begin:], ""]).encode())]
        if keys := [pyrage.x25519.Identity.from_str(match[1]) for line in lines if (match := _KEY.match(line))]:
            return keys
    problem, advice = _diagnose(text)
    raise CannotUnpack("wrong-identity", f"the identity {path} {problem}", advice)


def _diagnose(text: str) -> tuple[str, str]:
    """Return why a file gave no key, and what to do."""
    by_hand = f"run `{_COMMAND}` {failures.SUPPLY_RESULT}"
    if not text.strip():
        return "is empty", _CHANGE_KEY
    if "\0" in text[:8]:
        return "is not UTF-8 text, and has no byte order mark", "save it as UTF-8"
    if text.lstrip().startswith(("age-encryption.org/", "-----BEGIN AGE ENCRYPTED")):
        return "is itself encrypted", "pass it decrypted, as in `--identity <(age -d KEY)`"
    if "AGE-PLUGIN-" in text or "AGE-SECRET-KEY-PQ-" in text:
        return "is a plugin or post-quantum key, which is not supported", by_hand
    if "AGE-SECRET-KEY-" in text.upper():
        return "has an age key that is incomplete, mistyped or commented out", "copy the whole key again"
    if "PRIVATE KEY-----" in text or text.startswith("PuTTY-"):
        return "is not an ssh-ed25519 or ssh-rsa key in OpenSSH's format without a passphrase", by_hand
    if re.search(r"age1[0-9a-z]{20}|ssh-[a-z0-9]+ AAAA|PUBLIC KEY", text):
        return "has only a public key", _CHANGE_KEY
    return "has no private key", _CHANGE_KEY
