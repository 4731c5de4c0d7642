"""Give helpers a certificate for one direct transfer. Many charts have no peer TLS, and ``kubectl exec`` is slow."""

import datetime
import ipaddress
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files, helper
from requorum.hosts.system.peer_transfer import PeerTls

_FILE = f"{helper.STATE}/transfer.pem"
_CLOCK_ERROR = datetime.timedelta(days=1)


def share(helpers: Sequence[Connection], address: str) -> PeerTls:
    """Write a new key, and a self-signed certificate for the sender's ``address``, to each helper."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "requorum transfer")])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - _CLOCK_ERROR)
        .not_valid_after(now + _CLOCK_ERROR)
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(address))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    raw = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    parallel_map(lambda host: host.call(files.write_durably, Path(_FILE), raw + certificate.public_bytes(pem)), helpers)
    return PeerTls(ca=_FILE, cert=_FILE, key=_FILE)
