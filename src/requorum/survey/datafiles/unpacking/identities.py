"""Read the operator's private keys, and unlock those that have a passphrase. No message includes any part of a key."""

import contextlib
import os
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from requorum.base.errors import UsageError
from requorum.base.user_input import input_files
from requorum.inventory import kit_file
from requorum.survey.datafiles.failures import CannotUnpack

MAX_BYTES = 1 << 20
PASSPHRASE_VARIABLE = "REQUORUM_IDENTITY_PASSPHRASE_FILE"  # noqa: S105 - the name of a variable
CHANGE_KEY = "change `--identity` to the file that has the backup's private key"
_MAX_LIBRARY_RSA_BITS = 4096
_AGE_HEADERS = (b"age-encryption.org/", b"-----BEGIN AGE ENCRYPTED")
_ENCRYPTED_OPENSSH = re.compile(rb"\nb3BlbnNzaC1rZXktdjEAAAAA(?!BG5vbmU)")
"""The base64 of an OpenSSH key's header, unless its cipher is "none". Older libraries raise ValueError for such a key."""
_KEY = re.compile(
    r"""["'\u2018\u201c]?(AGE-(?:SECRET-KEY-(?:PQ-)?|PLUGIN-[A-Z0-9._+-]+)1[0-9A-Z]+)["'\u2019\u201d]?\s*(?:#.*)?$"""
)
"""A line with a key, perhaps in quotes or before a comment."""


@dataclass(frozen=True, slots=True)
class Keys:
    """Keys for the library, and identity files for the age program."""

    library: list[Any] = field(default_factory=list, repr=False)
    program: list[bytes] = field(default_factory=list, repr=False)


class _Locked(Exception):
    """The passphrase is missing or wrong."""


_UNLOCKED: dict[bytes, Keys] = {}
"""The keys that have been unlocked, by their file's content. A passphrase is slow to check, and is asked for once."""


def load(path: Path) -> Keys:
    """Return the keys in a file. Raises CannotUnpack if it has none."""
    raw = _read(path)
    if raw in _UNLOCKED:
        return _UNLOCKED[raw]
    if kit_file.looks_like_kit(raw):
        return _keys_in_kit(path, None)
    with contextlib.suppress(_Locked):
        return _parse(path, raw, None)
    if not (source := os.environ.get(PASSPHRASE_VARIABLE)):
        advice = f"run the command in a terminal, or set {PASSPHRASE_VARIABLE} to a file that has the passphrase"
        raise CannotUnpack("wrong-identity", f"the identity {path} has a passphrase", advice)
    if not _unlock(path, raw, _text_of(_read(Path(source), "passphrase file")).rstrip("\r\n")):
        raise CannotUnpack(
            "wrong-identity", f"the passphrase in {source} does not open {path}", "correct the passphrase"
        )
    return _UNLOCKED[raw]


def ask_for_passphrase(path: Path, ask: Callable[[str], str]) -> bool:
    """Unlock a file if it needs that, in up to three tries. Return False if all fail. :func:`load` reports other faults."""
    try:
        raw = _read(path)
        if kit_file.looks_like_kit(raw):
            _keys_in_kit(path, ask)
        elif not os.environ.get(PASSPHRASE_VARIABLE) and raw not in _UNLOCKED:
            _parse(path, raw, None)
    except _Locked:
        with contextlib.suppress(CannotUnpack):
            return any(_unlock(path, raw, ask(f"Passphrase for {path}")) for _ in range(3))
    except CannotUnpack:
        pass
    return True


def read_ahead(paths: Sequence[Path]) -> dict[Path, bytes]:
    """Return the contents of identities and their passphrase file, for processes that cannot open this one's pipes.

    Regular files are included, because /dev/stdin can be one. :func:`load` reports those that cannot be read.
    """
    if paths and (source := os.environ.get(PASSPHRASE_VARIABLE)):
        paths = [*paths, Path(source)]
    contents = {}
    for path in map(Path, paths):
        with contextlib.suppress(CannotUnpack):
            contents[path] = _read(path)
    return contents


def _keys_in_kit(path: Path, ask: Callable[[str], str] | None) -> Keys:
    import pyrage

    try:
        kit = kit_file.load(path, ask)
    except UsageError as err:
        raise CannotUnpack("wrong-identity", err.message, err.advice.text) from None
    return Keys([*map(pyrage.x25519.Identity.from_str, kit.identities)])


def _unlock(path: Path, raw: bytes, passphrase: str) -> bool:
    with contextlib.suppress(_Locked):
        _UNLOCKED[raw] = _parse(path, raw, passphrase)
    return raw in _UNLOCKED


def _read(path: Path, what: str = "identity") -> bytes:
    try:
        return input_files.read_secret(path, MAX_BYTES)
    except OSError as err:
        raise CannotUnpack("wrong-identity", f"cannot read the {what} {path}: {err.strerror}", CHANGE_KEY) from None


def _text_of(raw: bytes) -> str:
    return raw.decode(input_files.encoding_of(raw), "replace").removeprefix("\ufeff")


def _parse(path: Path, raw: bytes, passphrase: str | None) -> Keys:
    import pyrage

    text = _text_of(raw)
    if text.lstrip().encode(errors="replace").startswith(_AGE_HEADERS):
        armored = text.lstrip().startswith("-")
        return _parse(path, _decrypt(text.strip().encode() + b"\n" if armored else raw, passphrase), None)
    lines = [line.strip() for line in text.splitlines()]
    with contextlib.suppress(pyrage.IdentityError):
        if "PRIVATE KEY-----" in text:
            begin = next((number for number, line in enumerate(lines) if line.startswith("-----BEGIN")), 0)
            kept = (
                lines[begin:] if "Proc-Type:" in text else filter(None, lines[begin:])
            )  # its headers end at an empty line
            if keys := _ssh_key("\n".join([*kept, ""]).encode(errors="replace"), passphrase):
                return keys
        elif found := [match[1] for line in lines if (match := _KEY.match(line))]:
            native = [key for key in found if key.startswith("AGE-SECRET-KEY-1")]
            others = "".join(f"{key}\n" for key in found if key not in native)
            return Keys([*map(pyrage.x25519.Identity.from_str, native)], [others.encode()] if others else [])
    problem, advice = _diagnose(text)
    raise CannotUnpack("wrong-identity", f"the identity {path} {problem}", advice)


def _decrypt(raw: bytes, passphrase: str | None) -> bytes:
    import pyrage

    if passphrase:
        with contextlib.suppress(pyrage.DecryptError, UnicodeError, OSError):
            return bytes(pyrage.passphrase.decrypt(raw, passphrase))
    raise _Locked


def _ssh_key(pem: bytes, passphrase: str | None) -> Keys | None:
    """Convert an Ed25519 or RSA key in OpenSSH, PKCS#1 or PKCS#8 format. Return None for any other content."""
    import pyrage
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives import serialization as formats
    from cryptography.hazmat.primitives.asymmetric import ed25519, rsa

    parse = formats.load_ssh_private_key if b"OPENSSH" in pem else formats.load_pem_private_key
    try:
        key = parse(pem, passphrase.encode(errors="replace") if passphrase else None)
    except (TypeError, ValueError, UnsupportedAlgorithm) as err:
        if passphrase is not None or isinstance(err, TypeError) or _ENCRYPTED_OPENSSH.search(pem):
            raise _Locked from None
        return None
    if not isinstance(key, ed25519.Ed25519PrivateKey | rsa.RSAPrivateKey):
        return None
    plain = key.private_bytes(formats.Encoding.PEM, formats.PrivateFormat.OpenSSH, formats.NoEncryption())
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size > _MAX_LIBRARY_RSA_BITS:
        return Keys(program=[plain])
    return Keys([pyrage.ssh.Identity.from_buffer(plain)])


def _diagnose(text: str) -> tuple[str, str]:
    """Return why a file gave no key, and what to do."""
    if not text.strip():
        return "is empty", CHANGE_KEY
    if "\0" in text[:8]:
        return "is not UTF-8 text, and has no byte order mark", "save it as UTF-8"
    if "AGE-SECRET-KEY-" in text.upper() or "AGE-PLUGIN-" in text.upper():
        return "has an age key that is incomplete, mistyped or commented out", "copy the whole key again"
    if text.startswith("PuTTY-"):
        return "is in PuTTY's format", "convert it with `puttygen KEY -O private-openssh -o FILE`"
    if "PRIVATE KEY-----" in text:
        return "is not an intact Ed25519 or RSA key", CHANGE_KEY
    if re.search(r"age1[0-9a-z]{20}|ssh-[a-z0-9]+ AAAA|PUBLIC KEY", text):
        return "has only a public key", CHANGE_KEY
    return "has no private key", CHANGE_KEY
