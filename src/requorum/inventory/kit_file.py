"""Write and read a recovery kit: instructions, then JSON between two marker lines. See docs/reference/recovery-kit.md.

Invariants:
- No message quotes any part of a kit, and a kit's keys stay in memory.
- Line endings, indentation, a mail's quote marks and the text around the markers do not change what is read.
"""

import base64
import contextlib
import hashlib
import json
import os
import re
import textwrap
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from requorum.base.errors import UsageError
from requorum.base.shell import shellwords
from requorum.base.user_input import input_files

SCHEMA = "requorum/RecoveryKit/v1"
PASSPHRASE_VARIABLE = "REQUORUM_KIT_PASSPHRASE_FILE"  # noqa: S105 - the name of a variable
MAX_BYTES = 1 << 20
_BEGIN, _END = f"-----BEGIN {SCHEMA}-----", f"-----END {SCHEMA}-----"
_ANY_BEGIN = re.compile(r"-----BEGIN requorum/RecoveryKit/v([0-9]{1,9})-----")
_TITLE = "Recovery kit for the etcd cluster"
_AGE_BEGIN, _AGE_END = "-----BEGIN AGE ENCRYPTED FILE-----", "-----END AGE ENCRYPTED FILE-----"
_MARGIN = re.compile(r"^[\s>\u200b\ufeff]+")
_CHECKSUM = "sha256"
_OTHER_COPY = "use another copy of the kit"
_ATTEMPTS = 3
_INSTRUCTIONS = """\
{title} {name}
Written by requorum on {created}.

Keep this file offline, in two places. Without it, nobody can decrypt the
backups. Whoever can open it and reach a store can read every Secret of the
cluster, and can sign backups.

You also need requorum, the store's credentials, and ssh or kubectl access to
the hosts. They are not in this file. Run the commands in its directory. Each
one asks before it changes the cluster.

If any etcd disk may have survived, keep its newer writes:
  requorum on-call --kit {file}

To restore the latest backup on the same hosts, and discard any later write:
  requorum restore latest --kit {file}

To restore on new hosts that replace the original ones, install etcd there:
  requorum restore latest --kit {file} --hosts A,B,C --move

To practice on spare hosts, without writing to the store:
  requorum restore latest --kit {file} --hosts A,B,C --drill

To schedule backups from a new machine (add --hosts A,B,C after a move):
  requorum backup setup --kit {file}

Without requorum, follow README.md in the store. It needs the age key.
{key_advice}

"""
_PLAIN_ADVICE = 'Save the key under "identities" below in a file, without its quotes.'
_LOCKED_ADVICE = """\
This kit has a passphrase. To see the key under "identities", run:
  sed -n '/^-----BEGIN AGE/,/^-----END AGE/p' {file} | age -d"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Kit:
    """The contents of a recovery kit.

    - ``machine``: the host name of the machine that wrote it.
    - ``inventory``: a ``requorum.yaml`` with the hosts and the backup settings.
    - ``certificates``: the PEM text of each store's ``ca_file``, by the name that ``inventory`` gives it.
    - ``identities``: the private age keys. ``signing_key`` is the text of an OpenSSH private key.
    """

    created: str
    machine: str
    inventory: Mapping[str, Any]
    certificates: Mapping[str, str] = field(default_factory=dict)
    identities: tuple[str, ...] = field(repr=False)
    signing_key: str = field(repr=False)

    @property
    def name(self) -> str:
        """The cluster's directory in each store."""
        return str(self.inventory["backups"]["name"])

    @property
    def recipients(self) -> tuple[str, ...]:
        """The public keys of ``identities``."""
        import pyrage

        return tuple(str(pyrage.x25519.Identity.from_str(key).to_public()) for key in self.identities)


class _Locked(Exception):
    """The passphrase is missing or wrong."""


_OPENED: dict[bytes, Kit] = {}
"""The kits that have been read, by their file's content. A passphrase is slow to check, and is asked for once."""


def to_bytes(kit: Kit, file_name: str, passphrase: str = "") -> bytes:
    """Return the content of a kit's file. With a passphrase, only the instructions are readable."""
    document = {
        "schema": SCHEMA,
        "created": kit.created,
        "machine": kit.machine,
        "inventory": kit.inventory,
        "certificates": {name: text.splitlines() for name, text in kit.certificates.items()},
        "identities": [*kit.identities],
        "signing_key": kit.signing_key.splitlines(),
    }
    body = json.dumps({_CHECKSUM: _checksum(document), **document}, indent=1)
    file = shellwords.quote(file_name)
    advice = _LOCKED_ADVICE.format(file=file) if passphrase else _PLAIN_ADVICE
    text = _INSTRUCTIONS.format(title=_TITLE, name=kit.name, created=kit.created[:10], file=file, key_advice=advice)
    return f"{text}{_BEGIN}\n{_encrypt(body, passphrase) if passphrase else body}\n{_END}\n".encode()


def is_kit(path: Path) -> bool:
    """Return whether a file is a kit, even a damaged one or one of another version."""
    with contextlib.suppress(UsageError):
        return not os.path.isdir(path) and looks_like_kit(_read(path))
    return False


def looks_like_kit(raw: bytes) -> bool:
    """Return whether a file's content is that of a kit, even a damaged one or one of another version."""
    text = _text_of(raw)
    return bool(_ANY_BEGIN.search(text)) or text.lstrip().startswith(_TITLE)


def load(path: Path, ask: Callable[[str], str] | None = None) -> Kit:
    """Read a kit. ``ask`` prompts for its passphrase, unless the variable names a file with it. Raises UsageError."""
    raw = _read(path)
    if raw not in _OPENED:
        body = _body(path, raw)
        if body[:1] == [_AGE_BEGIN]:
            body = _unlock(path, body, ask)
        _OPENED[raw] = _parse(path, body)
    return _OPENED[raw]


def has_passphrase(path: Path) -> bool:
    """Return whether a kit is encrypted. Raises UsageError."""
    return _body(path, _read(path))[:1] == [_AGE_BEGIN]


def require_intact(path: Path, kit: Kit, passphrase: str) -> None:
    """Raise UsageError unless a file that was just written reads back as ``kit``."""
    raw = _read(path)
    body = _body(path, raw)
    with contextlib.suppress(_Locked):
        if _parse(path, _decrypt(path, body, passphrase) if passphrase else body) == kit:
            _OPENED[raw] = kit
            return
    raise UsageError(f"{path} does not read back as it was written", hint="delete it, and choose another disk")


def passphrase_from_environment() -> str:
    """Return the passphrase in the file that the variable names, or an empty string. Raises UsageError."""
    source = os.environ.get(PASSPHRASE_VARIABLE)
    if not source:
        return ""
    try:
        passphrase = _text_of(input_files.read_secret(Path(source), MAX_BYTES)).rstrip("\r\n")
    except (OSError, UsageError):  # the value is not quoted, because it may be the passphrase itself
        passphrase = ""
    if not passphrase:
        raise UsageError(
            f"{PASSPHRASE_VARIABLE} names no readable file with a passphrase", hint="set it to the path of such a file"
        )
    return passphrase


def _read(path: Path) -> bytes:
    if looks_like_kit(os.fsencode(path)) or "AGE-SECRET-KEY-" in str(path):
        raise UsageError("a recovery kit is given by its file name, not by its content")
    try:
        return input_files.read_secret(path, MAX_BYTES)
    except OSError as err:
        raise UsageError(f"cannot read the recovery kit {path}: {err.strerror}", hint="check its path") from None


def _text_of(raw: bytes) -> str:
    return raw.decode(input_files.encoding_of(raw), "replace").removeprefix("\ufeff")


def _body(path: Path, raw: bytes) -> list[str]:
    """Return the lines between the markers, without their margins."""
    lines = [_MARGIN.sub("", line).rstrip() for line in _text_of(raw).splitlines()]
    lines = [line for line in lines if line]
    starts = [(number, match) for number, line in enumerate(lines) if (match := _ANY_BEGIN.fullmatch(line))]
    if not starts:
        raise _without_marker(path, raw)
    if len(starts) > 1:
        raise UsageError(f"{path} holds {len(starts)} recovery kits", hint="save the one that you need in its own file")
    number, marker = starts[0]
    if marker[0] != _BEGIN:
        raise UsageError(
            f"{path} is a recovery kit of version {marker[1]}, but this requorum reads only version 1",
            hint="install the requorum that wrote it, or a later one",
        )
    rest = lines[number + 1 :]
    if _END not in rest:
        raise UsageError(f"the recovery kit {path} is truncated: its END line is missing", hint=_OTHER_COPY)
    return rest[: rest.index(_END)]


def _without_marker(path: Path, raw: bytes) -> UsageError:
    text = _text_of(raw)
    if looks_like_kit(raw):
        return UsageError(f"the recovery kit {path} is truncated or damaged: it has no BEGIN line", hint=_OTHER_COPY)
    if "\0" in text[:8]:
        return UsageError(f"{path} is not UTF-8 text, and has no byte order mark", hint="save it as UTF-8")
    if "AGE-SECRET-KEY-" in text or "PRIVATE KEY" in text:
        return UsageError(f"{path} is a private key, not a recovery kit", hint="pass it with `--identity FILE`")
    problem = "is not a recovery kit" if text.strip() else "is empty"
    return UsageError(f"{path} {problem}", hint="name the kit that was written when the backups were set up")


def _unlock(path: Path, body: list[str], ask: Callable[[str], str] | None) -> list[str]:
    if passphrase := passphrase_from_environment():
        with contextlib.suppress(_Locked):
            return _decrypt(path, body, passphrase)
    elif ask is None:
        raise UsageError(
            f"the recovery kit {path} has a passphrase",
            hint=f"run the command in a terminal, or set {PASSPHRASE_VARIABLE} to a file that has the passphrase",
        )
    else:
        for attempt in range(_ATTEMPTS):
            with contextlib.suppress(_Locked):
                return _decrypt(path, body, ask(f"{'Wrong passphrase. ' if attempt else ''}Passphrase for {path}"))
    raise UsageError(
        f"the passphrase does not open the recovery kit {path}", hint=f"correct it; if it is right, {_OTHER_COPY}"
    )


def _encrypt(text: str, passphrase: str) -> str:
    import pyrage

    encoded = base64.b64encode(pyrage.passphrase.encrypt(f"{text}\n".encode(), passphrase)).decode()
    return "\n".join([_AGE_BEGIN, *textwrap.wrap(encoded, 64), _AGE_END])


def _decrypt(path: Path, body: list[str], passphrase: str) -> list[str]:
    import pyrage

    try:
        encrypted = base64.b64decode("".join(body[1:-1]), validate=True)
    except ValueError:
        raise _damaged(path, "its encrypted part is not valid base64") from None
    try:
        return _text_of(pyrage.passphrase.decrypt(encrypted, passphrase)).splitlines()
    except (pyrage.DecryptError, UnicodeError, OSError):
        raise _Locked from None


def _parse(path: Path, body: list[str]) -> Kit:
    import pyrage

    try:
        document = json.loads(" ".join(body))  # a mail program may have wrapped a line at a space
    except (ValueError, RecursionError):
        raise _damaged(path, "the text between its BEGIN and END lines is not valid JSON") from None
    if not isinstance(document, dict) or document.get("schema") != SCHEMA:
        raise _damaged(path, "its schema differs from its BEGIN line")
    recorded = document.pop(_CHECKSUM, None)
    if recorded is not None and recorded != _checksum(document):
        raise UsageError(
            f"the recovery kit {path} was changed: it does not match its checksum",
            hint=f'{_OTHER_COPY}; if you edited it on purpose, delete its "{_CHECKSUM}" line',
        )
    try:
        kit = Kit(
            created=str(document["created"]),
            machine=str(document["machine"]),
            inventory=document["inventory"],
            certificates={name: _joined(lines) for name, lines in document["certificates"].items()},
            identities=tuple(document["identities"]),
            signing_key=_joined(document["signing_key"]),
        )
        is_complete = bool(kit.name and kit.recipients)
    except (KeyError, TypeError, AttributeError, pyrage.IdentityError):
        is_complete = False
    if not is_complete:
        raise _damaged(path, "a field or a key is missing or invalid")
    return kit


def _joined(lines: list[str]) -> str:
    return "\n".join([*lines, ""])


def _checksum(document: Mapping[str, object]) -> str:
    return hashlib.sha256(json.dumps(document, sort_keys=True, separators=(",", ":")).encode()).hexdigest()


def _damaged(path: Path, problem: str) -> UsageError:
    return UsageError(f"the recovery kit {path} is damaged: {problem}", hint=_OTHER_COPY)
