"""Decrypt age files with the operator's identities. No message includes any part of a key."""

import io
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import IO, Any

from requorum.base.messages.long_lists import abridged
from requorum.survey.datafiles import failures
from requorum.survey.datafiles.failures import CannotUnpack
from requorum.survey.datafiles.unpacking import identities as identity_files
from requorum.survey.datafiles.unpacking.identities import CHANGE_KEY, Keys
from requorum.survey.datafiles.workspace import Workspace, blocks_of, head_of

_COMMAND = "age -d -i KEY -o backup FILE"
_ADD_KEY = "add `--identity FILE` with the backup's private key or the recovery kit"


def decrypt(file: IO[bytes], identities: Sequence[Path], workspace: Workspace) -> IO[bytes]:
    """Return the decrypted file, once all of it has been authenticated. Raises CannotUnpack on failure."""
    import pyrage

    keys_for(head_of(file), identities)
    keys, unusable = _load_all(identities)
    writer = _Writer(workspace)
    file.seek(0)
    try:
        pyrage.decrypt_io(file, writer, keys.library)
    except pyrage.DecryptError as err:
        problem = f"the age file cannot be decrypted with {', '.join(map(str, identities))}"
        if keys.program and not writer.error:
            _decrypt_with_program(file, keys.program, writer, problem)
        else:
            writer.error = writer.error or unusable or CannotUnpack("wrong-identity", f"{problem} ({err})", CHANGE_KEY)
    except OSError:
        detail = "the identity matches, but the file is truncated or altered"
        writer.error = writer.error or failures.damaged("age", _COMMAND, detail)
    if writer.error:
        writer.file.close()
        raise writer.error
    return writer.file


def decryptor(identities: Sequence[Path]) -> Callable[[bytes], bytes]:
    """Return a function that decrypts small files in memory, with keys that are loaded once.

    It raises ValueError if a file was altered. Both raise CannotUnpack if no key matches.
    """
    import pyrage

    from requorum.survey.datafiles.unpacking import age_program

    keys, unusable = _load_all(identities)

    def decrypt_bytes(packed: bytes) -> bytes:
        plain = io.BytesIO()
        try:
            pyrage.decrypt_io(io.BytesIO(packed), plain, keys.library)
            return plain.getvalue()
        except OSError:
            raise ValueError("its encrypted data is truncated or altered") from None
        except pyrage.DecryptError as err:
            cause: Exception = err
        try:
            if keys.program:
                return b"".join(age_program.decrypt([packed], keys.program))
        except age_program.AgeFailed as err:
            cause = err
        problem = f"it cannot be decrypted with {', '.join(map(str, identities))} ({cause})"
        raise unusable or CannotUnpack("wrong-identity", problem, CHANGE_KEY)

    return decrypt_bytes


def _decrypt_with_program(file: IO[bytes], keys: Sequence[bytes], writer: "_Writer", problem: str) -> None:
    from requorum.survey.datafiles.unpacking import age_program

    file.seek(0)
    try:
        for block in age_program.decrypt(blocks_of(file), keys):
            writer.write(block)
    except age_program.AgeFailed as err:  # the program does not say reliably whether the key or the file is at fault
        writer.error = CannotUnpack(
            "wrong-identity", f"{problem} ({err})", f"{age_program.INSTALL_HINT}, or {CHANGE_KEY}"
        )
    except OSError as err:
        writer.error = writer.error or err


def keys_for(head: bytes, identities: Sequence[Path]) -> list[Any]:
    """Return the library's keys for an age file that starts with ``head``. Raises CannotUnpack if no key can work."""
    header, end, _ = head.partition(b"\n--- ")
    if not end:
        raise failures.damaged("age", _COMMAND, "the header is incomplete")
    if b"\n-> scrypt " in header:
        raise failures.unsupported("a file that age encrypted with a passphrase", "age -d -o backup FILE")
    return _load_all(identities)[0].library


def require_identity(recipients: Sequence[str], identities: Sequence[Path]) -> None:
    """Raise CannotUnpack unless an identity can decrypt what is encrypted to ``recipients``."""
    import pyrage

    keys, unusable = _load_all(identities)
    if keys.program:
        return  # only the file itself can tell
    try:
        kinds = [pyrage.ssh if text.startswith("ssh-") else pyrage.x25519 for text in recipients]
        public = [kind.Recipient.from_str(text) for kind, text in zip(kinds, recipients, strict=True)]
        pyrage.decrypt(pyrage.encrypt(b"", public), keys.library)
    except pyrage.DecryptError as err:
        needed = abridged([text if len(text) < 200 else f"{text[:60]}..." for text in recipients])
        problem = f"the backup cannot be decrypted with {', '.join(map(str, identities))}; it is encrypted to {needed}"
        raise unusable or CannotUnpack("wrong-identity", problem, CHANGE_KEY) from err
    except (pyrage.RecipientError, pyrage.EncryptError):
        pass  # only the file itself can tell


def _load_all(identities: Sequence[Path]) -> tuple[Keys, CannotUnpack | None]:
    """Return the usable keys, and the first file's problem if there is one. A bad file must not disable a good key."""
    if not identities:
        raise CannotUnpack("no-identity", "the file is encrypted with age", _ADD_KEY)
    keys, problems = Keys(), []
    for path in identities:
        try:
            loaded = identity_files.load(path)
        except CannotUnpack as err:
            problems.append(err)
        else:
            keys = Keys(keys.library + loaded.library, keys.program + loaded.program)
    if len(problems) == len(identities):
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
