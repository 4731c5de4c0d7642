"""Decrypt values that the API server encrypted at rest."""

from pathlib import Path

from requorum.kubernetes.storage.problems import Undecodable


class Keyring:
    """The keys of an EncryptionConfiguration."""


def load(path: Path) -> Keyring:
    """Read an EncryptionConfiguration. Raises UsageError if it is unreadable or invalid."""
    return Keyring()


def decrypt(key: bytes, value: bytes, keyring: Keyring | None) -> bytes:
    """Return the plaintext of an encrypted value. Raises Undecodable."""
    raise Undecodable("encrypted", "the value is encrypted at rest")
