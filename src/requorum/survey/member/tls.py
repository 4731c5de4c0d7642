"""Fetch a member's TLS certificates from its host and parse them on this machine. Private keys are never read."""

import base64
import contextlib
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from requorum.errors import RequorumError
from requorum.evidence.model import Certificate
from requorum.hosts import machine
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files
from requorum.shell import shell_scripts


def read(host: Connection, paths: Sequence[str]) -> tuple[Certificate, ...]:
    """Return the first certificate in each file. For an unreadable file, ``fault`` gives the reason."""
    return tuple(_read_certificate(host, path) for path in dict.fromkeys(paths) if path)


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


def _read_certificate(host: Connection, path: str) -> Certificate:
    try:
        return parse(path, host.call(files.read_file, Path(path)))
    except OSError as err:
        return Certificate(path=path, fault=err.strerror or str(err))
    except ValueError as err:
        return Certificate(path=path, fault=f"not a valid PEM certificate: {err}")


def parse(path: str, raw: bytes) -> Certificate:
    """Return the first certificate in a file. Raises ValueError if it has none."""
    certificate = x509.load_pem_x509_certificate(raw)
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
            certificates.append(parse(path, base64.b64decode(text)))
    return tuple(certificates)
