"""Choose the URL and the TLS files with which a member's own host can query it.

By default, requorum presents the server's certificate and verifies it with the CA for clients. Many guides issue
certificates for which that fails. The choice reads only certificates, so it also works while etcd is down.
"""

import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from requorum.deployments import surroundings
from requorum.deployments.config import ClientTls, MemberConfig
from requorum.hosts.batching import OnlyIf
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, net

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

MAX_NEIGHBORS = 16
MAX_BYTES = 1 << 20


def choose(host: Connection, config: MemberConfig) -> MemberConfig:
    """Return the configuration, with another ``endpoint`` and ``client`` if the default ones cannot work."""
    # etcd never resolves the client URL that it advertises, so it serves even if that name is gone.
    listeners = surroundings.of(host).listeners_for_endpoint(config)
    if not listeners:
        return _with_tls_files(host, config)
    config = replace(config, unresolved_endpoint=config.endpoint)
    for url in listeners:
        if url.startswith("http:") or not config.server_certificate or _is_certified(host, config, url):
            return _with_tls_files(host, replace(config, endpoint=url))
    config = _with_tls_files(host, replace(config, endpoint=listeners[0]))
    return replace(config, uncertified_listener=listeners[0])


def readings(config: MemberConfig) -> "list[partial[Any] | OnlyIf]":
    """Return the reads that :func:`choose` usually makes. Later ones follow only if the endpoint's name resolves.

    That lookup has a short time limit, whereas a connection to the endpoint would wait for every name server.
    """
    paths = filter(None, dict.fromkeys((*config.certificates, config.ca, config.cert)))
    reads: list[partial[Any] | OnlyIf] = [partial(files.read_head, Path(path), MAX_BYTES) for path in paths]
    if names := net.host_names([config.endpoint]):
        reads.append(OnlyIf(partial(net.find_unresolvable, list(names)), ()))
    return reads


def _is_certified(host: Connection, config: MemberConfig, url: str) -> bool:
    from cryptography import x509

    for certificate in _read(host, config.server_certificate)[:1]:
        with contextlib.suppress(x509.ExtensionNotFound, ValueError):
            names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            return urlsplit(url).hostname in {str(name.value) for name in names}
    return False


def _with_tls_files(host: Connection, config: MemberConfig) -> MemberConfig:
    if not config.endpoint.startswith("https:"):
        return config
    if not config.cert:
        # With auto-tls, etcd signs its own certificate. A connection that stays on the host needs no verification.
        is_local = host.call(net.find_local_names, [urlsplit(config.endpoint).hostname or ""])
        return replace(config, client=ClientTls(ca=net.UNVERIFIED, cert="", key="")) if is_local else config
    if config.cert not in config.certificates:  # the installer has set up a client certificate
        return config if _is_current(_read(host, config.cert)) else _without_own_client(host, config)
    server, trusted = _read(host, config.cert), _read(host, config.ca)
    if not server or (config.ca and not trusted):
        return config  # the survey reports the file
    # The clients' CA is optional, and need not have issued the server's certificate. That file is then trusted itself.
    chosen = config.tls if _is_issued(server, trusted) else replace(config.tls, ca=config.cert)
    if trusted and not _is_client(server, trusted):  # with a CA, etcd demands a client certificate
        for cert, key in _other_pairs(host, config):
            if _is_client(_read(host, cert), trusted):
                chosen = replace(chosen, cert=cert, key=key)
                break
    return config if chosen == config.tls else replace(config, client=chosen)


def _is_current(chain: Sequence["Certificate"]) -> bool:
    return bool(chain) and chain[0].not_valid_after_utc.timestamp() > time.time()


def _without_own_client(host: Connection, config: MemberConfig) -> MemberConfig:
    """Replace a client certificate that is missing or has expired. etcd itself does not need it."""
    trusted = _read(host, config.ca)
    for cert, key in ((config.server_certificate, config.server_key), *_other_pairs(host, config)):
        if _is_current(chain := _read(host, cert)) and _is_client(chain, trusted):
            return replace(config, client=ClientTls(ca=config.ca, cert=cert, key=key))
    return config


def _other_pairs(host: Connection, config: MemberConfig) -> Iterator[tuple[str, str]]:
    """Yield the paths of the peer certificate and its key, then those of the pairs next to the server's."""
    if config.peer:
        yield config.peer.cert, config.peer.key
    directory = Path(config.cert).parent
    with contextlib.suppress(OSError):
        names = host.call(files.list_dir, directory)
        pairs = [
            (str(directory / name), str(directory / key))
            for name in sorted(names, key=lambda name: ("client" not in name, name))
            if name.endswith((".pem", ".crt")) and name.isprintable()
            for key in (f"{name[:-4]}-key.pem", f"{name[:-4]}.key")
            if key in names
        ]
        yield from pairs[:MAX_NEIGHBORS]


def _read(host: Connection, path: str) -> list["Certificate"]:
    from cryptography import x509  # imported late, because it is slow to load

    try:
        return x509.load_pem_x509_certificates(host.call(files.read_head, Path(path), MAX_BYTES)) if path else []
    except (OSError, ValueError):
        return []


def _is_issued(chain: Sequence["Certificate"], trusted: Sequence["Certificate"]) -> bool:
    return any(certificate.issuer == ca.subject for certificate in chain for ca in trusted)


def _is_client(chain: Sequence["Certificate"], trusted: Sequence["Certificate"]) -> bool:
    """Return whether etcd accepts a certificate from a client. A CA's own key is never used to connect."""
    from cryptography import x509

    if not _is_issued(chain, trusted) or chain[0] in trusted:
        return False
    try:
        usages = chain[0].extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except (x509.ExtensionNotFound, ValueError):
        return True
    oids = x509.oid.ExtendedKeyUsageOID
    return oids.CLIENT_AUTH in usages or oids.ANY_EXTENDED_KEY_USAGE in usages
