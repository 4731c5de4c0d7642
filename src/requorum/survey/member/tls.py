"""Fetch a member's TLS certificates from its host and parse them on this machine. Private keys are never read."""

import base64
import contextlib
import re
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from requorum.base.errors import RequorumError
from requorum.base.shell import shell_scripts
from requorum.hosts import machine
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files
from requorum.survey.evidence.model import Certificate, MemberConfig

_BLOCK = re.compile(rb"^-----BEGIN ([A-Z0-9 ]+)-----\s[A-Za-z0-9+/=\s]*^-----END \1-----", re.MULTILINE)


def of_member(host: Connection, config: MemberConfig) -> tuple[Certificate, ...]:
    """Return the certificate that counts in each of a member's files. For an unreadable one, ``fault`` is the reason.

    That is the first one, except in a file of CAs. etcd trusts all of those, and needs only the one that has signed.
    """
    contents: dict[str, bytes] = {}
    found: dict[str, Certificate] = {}
    paths = [*filter(None, dict.fromkeys((*config.certificates, config.ca, config.cert)))]
    for path in paths:
        try:
            contents[path] = host.call(files.read_file, Path(path))
            found[path] = parse(path, contents[path])
        except OSError as err:
            found[path] = Certificate(path=path, fault=err.strerror or str(err))
        except ValueError:
            fault = "not a valid PEM certificate" if contents[path] else "the file is empty"
            found[path] = Certificate(path=path, fault=fault)
    own = {config.cert, config.server_certificate, config.peer.cert if config.peer else ""}
    for path in contents.keys() - own:
        signed = config.peer.cert if config.peer and config.peer.ca == path else config.cert
        if authority := _best_authority(contents[path], _load_each(contents.get(signed, b""))):
            found[path] = _describe(path, authority)
        others = {match[1].decode() for match in _BLOCK.finditer(contents[path])} - {"CERTIFICATE"}
        if others and path in config.certificates and not found[path].fault:
            found[path] = Certificate(path=path, fault=f"etcd rejects a file of CAs that has a {min(others).lower()}")
    return tuple(found.values())


def _load_each(raw: bytes) -> list[x509.Certificate]:
    """Return the certificates in a file that can be parsed here. Go accepts some that cannot."""
    certificates = []
    for match in _BLOCK.finditer(raw):
        with contextlib.suppress(ValueError, x509.InvalidVersion):
            certificates.append(x509.load_pem_x509_certificate(match[0]))
    return certificates


def _best_authority(bundle: bytes, chain: Sequence[x509.Certificate] = ()) -> x509.Certificate | None:
    """Return the CA that is valid now and for longest, among those that may have signed ``chain`` if there are any."""
    authorities, now = _load_each(bundle), datetime.now(UTC)
    signers = [authority for authority in authorities if may_trust([authority], chain)] or authorities
    return max(
        signers,
        key=lambda it: (it.not_valid_before_utc <= now <= it.not_valid_after_utc, it.not_valid_after_utc),
        default=None,
    )


def missing_keys(host: Connection, paths: Sequence[str]) -> tuple[Certificate, ...]:
    """Return an item with a ``fault`` for each private key that does not exist. etcd cannot start without it."""
    missing = []
    for path in dict.fromkeys(paths):
        try:
            host.call(files.read_size, path)
        except FileNotFoundError:
            missing.append(Certificate(path=path, fault="this private key is missing"))
        except OSError:
            continue  # etcd's own user may still be able to read it
    return tuple(missing)


def parse(path: str, raw: bytes) -> Certificate:
    """Return the first certificate in a file. Raises ValueError if it has none."""
    return _describe(path, x509.load_pem_x509_certificate(raw))


def _describe(path: str, certificate: x509.Certificate) -> Certificate:
    return Certificate(
        path=path,
        subject=certificate.subject.rfc4514_string(),
        not_before=certificate.not_valid_before_utc.timestamp(),
        not_after=certificate.not_valid_after_utc.timestamp(),
        names=_alternative_names(certificate),
    )


def read_all(host: Connection, path: str) -> list[x509.Certificate]:
    """Return every certificate in a file, or none if it cannot be read."""
    try:
        return x509.load_pem_x509_certificates(host.call(files.read_file, Path(path)))
    except (OSError, ValueError, RequorumError):
        return []


def may_trust(authorities: Sequence[x509.Certificate], chain: Sequence[x509.Certificate]) -> bool:
    """Return False only if no certificate of ``chain`` is one of ``authorities``, or is signed by one."""

    def may_have_signed(authority: x509.Certificate, certificate: x509.Certificate) -> bool:
        try:
            certificate.verify_directly_issued_by(authority)
        except InvalidSignature:
            return False
        except (ValueError, TypeError, UnsupportedAlgorithm):  # another issuer, or an algorithm that Go may know
            return certificate.issuer == authority.subject
        return True

    pairs = [(authority, certificate) for authority in authorities for certificate in chain]
    return not pairs or any(first == second or may_have_signed(first, second) for first, second in pairs)


def _alternative_names(certificate: x509.Certificate) -> tuple[str, ...]:
    try:
        sans = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (x509.ExtensionNotFound, ValueError):
        return ()
    return tuple(str(name.value) for name in sans)


def kubernetes_certificates(host: Connection) -> tuple[Certificate, ...]:
    """Return the control-plane and kubelet certificates from the paths that kubeadm and Kubespray use.

    Some files also contain a private key, so the certificate is extracted on the host. A read failure is returned as an
    item with ``fault`` set.
    """
    try:
        result = machine.probe(
            host, "sh", "-c", shell_scripts.load("survey/member/scripts/read_kubernetes_certificates.sh")
        )
    except commands.ProgramError as err:
        result = commands.Completed(out="", err=str(err))
    fault = commands.last_line(result.err)
    certificates = [Certificate(path="/etc/kubernetes", fault=fault)] if fault else []
    for line in result.out.splitlines():
        path, _, text = line.rpartition(" ")
        with contextlib.suppress(ValueError):
            raw = base64.b64decode(text)
            authority = _best_authority(raw) if path.endswith("ca.crt") else None
            certificates.append(_describe(path, authority) if authority else parse(path, raw))
    return tuple(certificates)
