"""What a host's certificates and keys are, and what a backup has of them. No value here reveals a key."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal

from requorum.hosts.system.ownership import Owner
from requorum.survey.evidence.host import Certificate

if TYPE_CHECKING:
    from requorum.deployments.key_paths import KeyPaths

Kind = Literal["ca", "certificate", "key", "encryption", "empty", "other", "unread"]


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyFacts:
    """The content of one file.

    - ``keys``: a digest of each certificate's public key, of a key file's first key, or of each secret in an
      EncryptionConfiguration.
    - ``bundle``: a digest of the public key in each PEM block of any type, or of the block if it cannot be parsed.
    - ``fingerprints``: the SHA-256 fingerprint of each certificate, as openssl prints it.
    - ``secret``: whether it has a private key, or is an EncryptionConfiguration.
    - ``issuer``: for a saved certificate, the digest of the key of the saved CA that signed it, if there is one.
    """

    sha256: str = ""
    kind: Kind
    keys: tuple[str, ...] = ()
    issuer: str = ""
    certificate: Certificate | None = None
    bundle: frozenset[str] = frozenset()
    fingerprints: tuple[str, ...] = ()
    secret: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyFile:
    """A file that a run puts back or, if ``sha256`` is empty, a directory that it creates for such files.

    - ``backup``, ``entry``: the stored backup's ``NAME/ID``, and the file's name in its secrets.tar.
    - ``replaces``: whether the host has another file at ``path``, which is set aside.
    - ``ca_fingerprints``: for a CA or a bundle, the SHA-256 fingerprint of each certificate, as openssl prints it.
    """

    host: str
    path: str
    owner: Owner
    backup: str = ""
    entry: str = ""
    sha256: str = ""
    replaces: bool = False
    ca_fingerprints: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class HostKeys:
    """The files on one host, and those that a backup has for it, by path. A missing file is not in ``present``.

    - ``backup``: the ``NAME/ID`` that ``saved`` is from.
    - ``served``: the certificates that its member presents.
    - ``addresses``, ``old_addresses``: the hosts in its member's peer URLs, now and in the backup.
    """

    host: str
    clock: float
    paths: "KeyPaths"
    present: dict[str, KeyFacts]
    backup: str = ""
    saved: dict[str, KeyFacts] = field(default_factory=dict)
    served: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    old_addresses: tuple[str, ...] = ()
