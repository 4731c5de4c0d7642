"""Reduce the content of certificates, keys and EncryptionConfigurations to facts that reveal no key."""

import base64
import contextlib
import hashlib
import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes

from requorum.base.errors import UsageError
from requorum.hosts.connection import Connection
from requorum.hosts.system import files
from requorum.survey.evidence.key_files import KeyFacts, Kind
from requorum.survey.kubernetes import encryption
from requorum.survey.member import tls

_INVALID = (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension)
_BEGIN = b"-----BEGIN "
_PLAIN_BLOCK = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----[A-Za-z0-9+/=\s]*-----END \1-----")
_CURVE_NAME = re.compile(rb"-----BEGIN EC PARAMETERS-----\s+\S{1,24}\s+-----END EC PARAMETERS-----")
"""What ``openssl ecparam`` writes before a key. It is too short to hide one."""


def read(host: Connection, paths: Iterable[str]) -> dict[str, KeyFacts]:
    """Return the facts of those paths that exist on a host. The files stay in memory."""
    facts = {}
    for path in paths:
        try:
            facts[path] = parse(path, host.call(files.read_file, Path(path)))
        except FileNotFoundError:
            continue
        except OSError:
            facts[path] = KeyFacts(kind="unread")
    return facts


def parse_all(contents: Mapping[str, bytes]) -> dict[str, KeyFacts]:
    """Return the facts of one host's saved files, with the issuer of each certificate."""
    facts = {path: parse(path, raw) for path, raw in contents.items()}
    authorities = [
        authority
        for path, item in facts.items()
        if item.kind == "ca"
        for authority in x509.load_pem_x509_certificates(contents[path])
    ]
    for path, item in facts.items():
        for authority in authorities if item.kind == "certificate" else ():
            with contextlib.suppress(InvalidSignature, *_INVALID):
                x509.load_pem_x509_certificate(contents[path]).verify_directly_issued_by(authority)
                facts[path] = replace(item, issuer=_digest(authority.public_key()))
    return facts


def parse(path: str, raw: bytes) -> KeyFacts:
    """Return the facts of one file."""
    blocks = _blocks(raw)
    fingerprints = tuple(_fingerprint(block) for block in blocks if block.startswith(_BEGIN + b"CERTIFICATE-"))
    facts = _classify(path, raw)
    secret = facts.kind == "encryption" or b"PRIVATE KEY-----" in raw
    return replace(facts, bundle=frozenset(map(_block_digest, blocks)), fingerprints=fingerprints, secret=secret)


def _blocks(raw: bytes) -> list[bytes]:
    """Split a PEM file. Go skips a bad block and trusts the rest, so one block must not hide the others."""
    blocks = []
    for rest in raw.split(_BEGIN)[1:]:
        plain = _PLAIN_BLOCK.match(_BEGIN + rest)
        blocks.append(plain[0] if plain else _BEGIN + rest.rstrip())
    return [block for block in blocks if not _CURVE_NAME.fullmatch(block)]


def _block_digest(block: bytes) -> str:
    """Identify a block's key. Another parser may find a key in a block that this one rejects, so that counts too."""
    if _PLAIN_BLOCK.fullmatch(block):
        with contextlib.suppress(*_INVALID):
            return _digest(x509.load_pem_x509_certificate(block).public_key())
        if key := _key_digest(block):
            return key
    return hashlib.sha256(block).hexdigest()


def _fingerprint(block: bytes) -> str:
    """Return a certificate's fingerprint. A malformed block is hashed as it is, so that the operator still sees it."""
    content = block
    if _PLAIN_BLOCK.fullmatch(block):
        with contextlib.suppress(ValueError):
            content = base64.b64decode(block.split(b"-----")[2])
    return hashlib.sha256(content).digest().hex(":").upper()


def _key_digest(raw: bytes) -> str:
    """Identify the first private or public key, or return an empty string."""
    with contextlib.suppress(*_INVALID):
        return _digest(serialization.load_pem_private_key(raw, None, unsafe_skip_rsa_key_validation=True).public_key())
    with contextlib.suppress(*_INVALID):
        return _digest(serialization.load_pem_public_key(raw))
    return ""


def _classify(path: str, raw: bytes) -> KeyFacts:
    other = KeyFacts(sha256=hashlib.sha256(raw).hexdigest(), kind="other" if raw.strip(b"\0 \n") else "empty")
    with contextlib.suppress(*_INVALID):
        certificates = x509.load_pem_x509_certificates(raw)
        keys = tuple(_digest(certificate.public_key()) for certificate in certificates)
        kind: Kind = "ca" if _is_ca(certificates[0]) else "certificate"
        return KeyFacts(sha256=other.sha256, kind=kind, keys=keys, certificate=tls.parse(path, raw))
    if digest := _key_digest(raw):
        return replace(other, kind="key", keys=(digest,))
    with contextlib.suppress(UsageError):
        secrets = (key.prefix + key.secret for key in encryption.parse(raw, Path(path)).keys)
        return replace(other, kind="encryption", keys=tuple(hashlib.sha256(item).hexdigest() for item in secrets))
    return other


def _is_ca(certificate: x509.Certificate) -> bool:
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound:
        return certificate.issuer == certificate.subject


def _digest(key: PublicKeyTypes) -> str:
    raw = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(raw).hexdigest()
