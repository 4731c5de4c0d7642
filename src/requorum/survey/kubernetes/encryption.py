"""Decrypt values that the API server encrypted at rest. Such a value starts with ``k8s:enc:PROVIDER:v1:KEY-NAME:``.

Errors never quote the configuration, because a typo can put a key anywhere in it.
"""

import base64
import contextlib
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from requorum.base.user_input import input_files
from requorum.base.user_input.input_files import Malformed, OverLimit
from requorum.survey.kubernetes import keys
from requorum.survey.kubernetes.problems import Undecodable

_KEY_BYTES = {"aescbc": (16, 24, 32), "aesgcm": (16, 24, 32), "secretbox": (32,)}
_HEADER = re.compile(rb"k8s:enc:(\w{1,32}):(v\d):([^:\0-\x1f]{1,253}):")
_HINT = "pass the file that kube-apiserver's --encryption-provider-config names"


@dataclass(frozen=True)
class Key:
    """An encryption key, and the prefix of the values that it encrypted."""

    prefix: bytes
    secret: bytes = field(repr=False)


@dataclass(frozen=True)
class Keyring:
    """The keys of an EncryptionConfiguration, for all of its resources."""

    path: Path
    keys: tuple[Key, ...]


def load(path: Path) -> Keyring:
    """Read an EncryptionConfiguration in YAML or JSON. Raises UsageError if it is unreadable or invalid."""
    with input_files.parsing(path, _HINT):
        return parse(input_files.read(path), path)


def parse(raw: bytes, path: Path) -> Keyring:
    """Parse the content of the EncryptionConfiguration at ``path``. Raises UsageError if it is invalid."""
    from requorum.inventory import yaml_tree

    with input_files.parsing(path, _HINT):
        text = input_files.decode(raw)
        try:
            config = yaml_tree.value_of(yaml_tree.parse_native(text))
        except OverLimit:
            raise
        except Malformed as err:
            raise Malformed(
                "invalid YAML; look for tabs, stray characters, a repeated key or a second document", err.line
            ) from None
        if not isinstance(config, dict) or config.get("kind") not in ("EncryptionConfiguration", "EncryptionConfig"):
            raise Malformed("expected 'kind: EncryptionConfiguration'")
        return Keyring(path, tuple(_read_keys(config)))


def _entries(parent: object, name: str, where: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the location and content of each entry in the list ``parent[name]``."""
    entries = parent.get(name) if isinstance(parent, dict) else None
    where = f"{where}.{name}".lstrip(".")
    if not entries or not isinstance(entries, list) or not all(isinstance(entry, dict) for entry in entries):
        raise Malformed(f"{where}: expected a list of one or more mappings")
    for index, entry in enumerate(entries):
        yield f"{where}[{index}]", entry


def _read_keys(config: dict[str, Any]) -> Iterator[Key]:
    for resource_location, resource in _entries(config, "resources"):
        for where, entry in _entries(resource, "providers", resource_location):
            if entry.keys() - {*_KEY_BYTES, "identity", "kms"}:
                raise Malformed(f"{where}: expected aescbc, aesgcm, secretbox, kms or identity; check the indentation")
            for provider in _KEY_BYTES:
                if entry.get(provider) is not None:
                    for location, key in _entries(entry[provider], "keys", f"{where}.{provider}"):
                        yield _read_key(provider, key, location)


def _read_key(provider: str, entry: dict[str, Any], where: str) -> Key:
    name, text = entry.get("name"), entry.get("secret")
    if not isinstance(name, str) or not isinstance(text, str):
        raise Malformed(f"{where}: expected a name and a secret")
    try:
        secret = base64.b64decode("".join(text.split()), validate=True)
    except ValueError:
        raise Malformed(f"{where}.secret: not valid base64") from None
    if len(secret) not in _KEY_BYTES[provider]:
        sizes = " or ".join(map(str, _KEY_BYTES[provider]))
        raise Malformed(f"{where}.secret: {provider} needs a key of {sizes} bytes, not {len(secret)}")
    return Key(f"k8s:enc:{provider}:v1:{name}:".encode(errors="replace"), secret)


def decrypt(key: bytes, value: bytes, keyring: Keyring | None) -> bytes:
    """Return the plaintext of the encrypted value of an etcd key. Raises Undecodable."""
    header = _HEADER.match(value)
    if not header:
        raise Undecodable("malformed", "the value's encryption header is invalid")
    provider, version, name = (part.decode(errors="replace") for part in header.groups())
    if provider == "kms":
        raise Undecodable(
            "kms-unsupported",
            f"the value is encrypted with the KMS provider {name!r}, and KMS is not supported; "
            "read it through an API server that has the KMS plugin",
        )
    if provider not in _KEY_BYTES or version != "v1":
        raise Undecodable("unknown-encoding", f"the value is encrypted with the unknown provider {provider} {version}")
    needed = f"the {provider} key {name!r}"
    if keyring is None:
        raise Undecodable("encrypted", f"the value is encrypted with {needed}; pass --encryption-config")
    candidates = [candidate for candidate in keyring.keys if value.startswith(candidate.prefix)]
    if not candidates:
        raise Undecodable(
            "wrong-key", f"{keyring.path} lacks {needed}; pass the configuration from when the value was written"
        )
    for candidate in candidates:
        plaintext = _open(provider, candidate.secret, value.removeprefix(candidate.prefix), key)
        # CBC is not authenticated, and about one wrong key in 256 gives valid padding.
        if plaintext.startswith((keys.PROTOBUF, keys.CBOR, b'{"')):
            return plaintext
    raise Undecodable(
        "wrong-key", f"{needed} in {keyring.path} does not decrypt the value: the key is wrong, or the value is damaged"
    )


def _open(provider: str, secret: bytes, data: bytes, etcd_key: bytes) -> bytes:
    """Decrypt ``data``, which starts with its nonce or IV. Return no bytes on failure."""
    if provider == "secretbox":
        from nacl.exceptions import CryptoError
        from nacl.secret import SecretBox

        with contextlib.suppress(CryptoError):
            return SecretBox(secret).decrypt(data)
        return b""

    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers import Cipher, aead, algorithms, modes
    from cryptography.hazmat.primitives.padding import PKCS7

    with contextlib.suppress(InvalidTag, ValueError):
        if provider == "aesgcm":
            return aead.AESGCM(secret).decrypt(data[:12], data[12:], etcd_key)
        cipher, unpadder = Cipher(algorithms.AES(secret), modes.CBC(data[:16])).decryptor(), PKCS7(128).unpadder()
        return unpadder.update(cipher.update(data[16:]) + cipher.finalize()) + unpadder.finalize()
    return b""
