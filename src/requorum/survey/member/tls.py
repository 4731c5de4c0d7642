"""The certificates that a member runs with: read on its host, understood here. Private keys are never read."""

import base64
import contextlib
import datetime
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509

from requorum.evidence.model import Certificate
from requorum.hosts import machine
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files

_KUBERNETES = """
k=/etc/kubernetes
for f in $k/pki/*.crt $k/ssl/*.crt /var/lib/kubelet/pki/kubelet-client-current.pem; do
  [ -f "$f" ] && echo "$f $(sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' "$f" | base64 -w0)"
done
for f in $k/admin.conf $k/controller-manager.conf $k/scheduler.conf $k/kubelet.conf; do
  [ -f "$f" ] && echo "$f $(sed -n 's/^ *client-certificate-data: *//p' "$f" | head -n 1)"
done
exit 0
"""


def read(host: Connection, paths: Sequence[str]) -> tuple[Certificate, ...]:
    """Each file's first certificate; what cannot be read says why."""
    return tuple(_one(host, path) for path in dict.fromkeys(paths) if path)


def _one(host: Connection, path: str) -> Certificate:
    try:
        return _parsed(path, host.call(files.read_file, Path(path)))
    except OSError as err:
        return Certificate(path=path, fault=err.strerror or str(err))
    except ValueError as err:
        return Certificate(path=path, fault=f"no certificate: {err}")


def _parsed(path: str, raw: bytes) -> Certificate:
    certificate = x509.load_pem_x509_certificate(raw)
    return Certificate(
        path=path,
        subject=certificate.subject.rfc4514_string(),
        not_before=_at(certificate.not_valid_before_utc),
        not_after=_at(certificate.not_valid_after_utc),
        names=_names(certificate),
    )


def _at(moment: datetime.datetime) -> float:
    return moment.timestamp()


def _names(certificate: x509.Certificate) -> tuple[str, ...]:
    try:
        sans = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (x509.ExtensionNotFound, ValueError):
        return ()
    return tuple(str(name.value) for name in sans)


def of_kubernetes(host: Connection) -> tuple[Certificate, ...]:
    """Those of the control plane and of kubelet, where kubeadm and Kubespray put them. Some share a file with their key, so only
    the certificate is cut out, on the host. A failure to read them is an entry with a ``fault``."""
    try:
        done = machine.probe(host, "sh", "-c", _KUBERNETES)
    except commands.ProgramError as err:
        done = commands.Completed(out="", err=str(err))
    fault = commands.last_line(done.err)
    found = [Certificate(path="/etc/kubernetes", fault=fault)] if fault else []
    for line in done.out.splitlines():
        path, _, text = line.rpartition(" ")
        with contextlib.suppress(ValueError):
            found.append(_parsed(path, base64.b64decode(text)))
    return tuple(found)
