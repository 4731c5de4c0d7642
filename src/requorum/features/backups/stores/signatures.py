"""Make and check the SSH signatures of stored objects. The format is OpenSSH's PROTOCOL.sshsig, with Ed25519 keys.

KEY.TOKEN.sig

The signed message is the line that ``sha256sum KEY`` prints, so it binds the content to its cluster and name. The file
has the signature as ``ssh-keygen -Y verify`` reads it. TOKEN repeats the digest and the signature, so that a listing
alone proves which names are genuine. It also keeps two writers of one object from replacing each other's signature.
"""

import base64
import functools
import hashlib
import re
import textwrap
from collections.abc import Iterable
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.user_input import input_files
from requorum.features.backups.stores.base import StoredObject
from requorum.inventory import kit_file
from requorum.inventory.signers import KEY_PREFIX, KEY_TYPE

NAMESPACE = b"requorum-store"
_MAGIC, _VERSION, _HASH = b"SSHSIG", (1).to_bytes(4, "big"), b"sha512"
_DIGEST_BYTES = 32
_MAX_KEY_BYTES = 1 << 20
_NAME = re.compile(r"(.+)\.([A-Za-z0-9_-]{128})\.sig")


class SigningKey:
    """A private key from a file or a recovery kit. ``public`` is its public key, as listed. Raises UsageError."""

    def __init__(self, path: Path) -> None:
        from cryptography.exceptions import UnsupportedAlgorithm  # these are slow to import
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
        from cryptography.hazmat.primitives.serialization import load_ssh_private_key

        if kit_file.is_kit(path):
            self.text = kit_file.load(path).signing_key
        else:
            with input_files.parsing(path):
                self.text = input_files.decode(input_files.read(path, _MAX_KEY_BYTES))
        try:
            key = load_ssh_private_key(self.text.encode(), None)
        except (ValueError, TypeError, UnsupportedAlgorithm):
            key = None
        if not isinstance(key, Ed25519PrivateKey):
            raise UsageError(f"{path} is not an OpenSSH Ed25519 private key without a passphrase")
        self._key, self._blob = key, KEY_PREFIX + key.public_key().public_bytes_raw()
        self.public = f"{KEY_TYPE} {base64.b64encode(self._blob).decode()}"

    def sign(self, key: str, digest: bytes) -> tuple[str, bytes]:
        """Return the key and the content of the signature of the object ``key``, whose SHA-256 is ``digest``."""
        signature = self._key.sign(_signed_data(key, digest))
        blob = _MAGIC + _VERSION + _strings(self._blob, NAMESPACE, b"", _HASH, _strings(KEY_TYPE.encode(), signature))
        body = textwrap.fill(base64.b64encode(blob).decode(), 70)
        armored = f"-----BEGIN SSH SIGNATURE-----\n{body}\n-----END SSH SIGNATURE-----\n"
        return f"{key}.{base64.urlsafe_b64encode(digest + signature).decode()}.sig", armored.encode()


def new_key() -> bytes:
    """Return the content of a new private key file."""
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey  # these are slow to import
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    return Ed25519PrivateKey.generate().private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())


def subject_of(name: str) -> str:
    """Return the name of the object that a signature is for, or "" if ``name`` is not that of a signature."""
    return match[1] if name.endswith(".sig") and (match := _NAME.fullmatch(name)) else ""


def by_subject(objects: Iterable[StoredObject]) -> dict[str, list[str]]:
    """Return the keys of the signatures in a listing, valid or not, by the key of their object."""
    found: dict[str, list[str]] = {}
    for stored in objects:
        if subject := subject_of(stored.key):
            found.setdefault(subject, []).append(stored.key)
    return found


@functools.lru_cache(maxsize=1 << 13)  # an archiver lists the same objects every few seconds
def signed_digest(signature_key: str, signers: tuple[str, ...]) -> bytes | None:
    """Return the SHA-256 that one of ``signers`` has signed for an object, or None if the signature is not valid."""
    from nacl.exceptions import BadSignatureError  # these are slow to import
    from nacl.signing import VerifyKey

    if not (match := _NAME.fullmatch(signature_key)):
        return None
    token = base64.urlsafe_b64decode(match[2])
    digest, signature = token[:_DIGEST_BYTES], token[_DIGEST_BYTES:]
    for signer in signers:
        try:
            public = base64.b64decode(signer.partition(" ")[2]).removeprefix(KEY_PREFIX)
            VerifyKey(public).verify(_signed_data(match[1], digest), signature)
        except (BadSignatureError, ValueError):
            continue
        return digest
    return None


def _signed_data(key: str, digest: bytes) -> bytes:
    return _MAGIC + _strings(NAMESPACE, b"", _HASH, hashlib.sha512(f"{digest.hex()}  {key}\n".encode()).digest())


def _strings(*values: bytes) -> bytes:
    return b"".join(len(value).to_bytes(4, "big") + value for value in values)
