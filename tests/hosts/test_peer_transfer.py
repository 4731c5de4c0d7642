"""Direct file transfers between members, using real TLS on loopback and certificates from openssl."""

import secrets
import socket
import subprocess
import threading
from pathlib import Path

import pytest

from requorum.base.errors import RequorumError
from requorum.hosts import transfer
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import files, peer_transfer
from requorum.hosts.system.peer_transfer import PeerTls

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
HOST = "127.0.0.1"


def _create_ca(directory: Path, name: str) -> tuple[Path, Path]:
    """Create a CA, and return the paths of its certificate and key."""
    cert, key = directory / f"{name}.pem", directory / f"{name}-key.pem"
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"]
    subprocess.run(
        [*new, "-subj", f"/CN={name}", "-keyout", key, "-out", cert], check=True, capture_output=True, timeout=30
    )
    return cert, key


def _create_peer_tls(directory: Path, name: str, authority: tuple[Path, Path], address: str = HOST) -> PeerTls:
    """Create a member's peer certificate and key."""
    cert, key, request = directory / f"{name}.pem", directory / f"{name}-key.pem", directory / f"{name}.csr"
    new = ["openssl", "req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", f"/CN={name}"]
    subprocess.run([*new, "-keyout", key, "-out", request], check=True, capture_output=True, timeout=30)
    (directory / f"{name}.ext").write_text(f"subjectAltName=IP:{address}\n")
    sign: list[str | Path] = ["openssl", "x509", "-req", "-in", request, "-CAcreateserial"]
    sign += ["-CA", authority[0], "-CAkey", authority[1]]
    sign += ["-days", "2", "-extfile", directory / f"{name}.ext", "-out", cert]
    subprocess.run(sign, check=True, capture_output=True, timeout=30)
    return PeerTls(ca=str(authority[0]), cert=str(cert), key=str(key))


@pytest.fixture(scope="module")
def pki(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Two CAs, and peer certificates that include one for IPv6, one for a wrong address, and one from the other CA."""
    directory = tmp_path_factory.mktemp("pki")
    ours = _create_ca(directory, "ours")
    _create_peer_tls(directory, "m1", ours)
    _create_peer_tls(directory, "m2", ours)
    _create_peer_tls(directory, "six", ours, "::1")
    _create_peer_tls(directory, "elsewhere", ours, "192.0.2.1")
    _create_peer_tls(directory, "stranger", _create_ca(directory, "theirs"))
    return directory


def tls(pki: Path, name: str, authority: str = "ours") -> PeerTls:
    """Return the paths of a member's peer TLS files."""
    return PeerTls(ca=str(pki / f"{authority}.pem"), cert=str(pki / f"{name}.pem"), key=str(pki / f"{name}-key.pem"))


@pytest.fixture
def source(tmp_path: Path) -> Path:
    """A 3 MiB file of random bytes."""
    path = tmp_path / "source.db"
    path.write_bytes(secrets.token_bytes(3 << 20))
    return path


def test_server_sends_the_file_to_each_receiver_and_closes(pki: Path, source: Path, tmp_path: Path) -> None:
    token = secrets.token_bytes(peer_transfer.TOKEN_BYTES)
    port = peer_transfer.serve_file(str(source), HOST, 0, tls(pki, "m1"), token, 2)
    for name in ("a", "b"):
        digest = peer_transfer.download_file(HOST, port, tls(pki, "m2"), token, tmp_path / name, source.stat().st_size)
        assert digest == files.compute_sha256(source) == files.compute_sha256(tmp_path / name)
        assert (tmp_path / name).stat().st_mode & 0o777 == 0o600
    with pytest.raises(OSError):
        socket.create_connection((HOST, port), timeout=2)


def test_transfer_works_over_ipv6(pki: Path, source: Path, tmp_path: Path) -> None:
    token = secrets.token_bytes(peer_transfer.TOKEN_BYTES)
    port = peer_transfer.serve_file(str(source), "::1", 0, tls(pki, "six"), token, 1)
    size = source.stat().st_size
    assert peer_transfer.download_file(
        "::1", port, tls(pki, "m2"), token, tmp_path / "a", size
    ) == files.compute_sha256(source)


def test_interrupted_transfer_resumes(pki: Path, source: Path, tmp_path: Path) -> None:
    part = tmp_path / "part"
    part.write_bytes(source.read_bytes()[:1_000_001])
    token = secrets.token_bytes(peer_transfer.TOKEN_BYTES)
    port = peer_transfer.serve_file(str(source), HOST, 0, tls(pki, "m1"), token, 1)
    assert peer_transfer.download_file(
        HOST, port, tls(pki, "m2"), token, part, source.stat().st_size
    ) == files.compute_sha256(source)
    assert part.read_bytes() == source.read_bytes()


@pytest.mark.parametrize(
    "why", ["a wrong token", "an untrusted certificate", "a different CA", "another host's address"]
)
def test_wrong_token_or_certificate_transfers_nothing(pki: Path, source: Path, tmp_path: Path, why: str) -> None:
    token = secrets.token_bytes(peer_transfer.TOKEN_BYTES)
    sender = tls(pki, "elsewhere" if why == "another host's address" else "m1")
    receiver = tls(pki, "stranger") if why == "an untrusted certificate" else tls(pki, "m2")
    receiver = tls(pki, "stranger", "theirs") if why == "a different CA" else receiver
    presented_token = secrets.token_bytes(peer_transfer.TOKEN_BYTES) if why == "a wrong token" else token
    port = peer_transfer.serve_file(str(source), HOST, 0, sender, token, 1)
    try:
        with pytest.raises(RequorumError):
            peer_transfer.download_file(HOST, port, receiver, presented_token, tmp_path / "part", source.stat().st_size)
        assert (tmp_path / "part").stat().st_size == 0
    finally:
        peer_transfer.stop_serving(port)


def test_stopping_the_server_frees_its_port_and_threads(pki: Path, source: Path) -> None:
    """The server borrows the member's own port."""
    before = threading.active_count()
    token = secrets.token_bytes(peer_transfer.TOKEN_BYTES)
    port = peer_transfer.serve_file(str(source), HOST, 0, tls(pki, "m1"), token, 2)
    peer_transfer.stop_serving(port)
    with socket.create_server((HOST, port)):
        pass
    for thread in threading.enumerate()[before:]:
        thread.join(5)
    assert threading.active_count() <= before


def test_failed_receiver_is_returned_for_relaying(pki: Path, source: Path, tmp_path: Path) -> None:
    connection = LocalConnection("m1")
    sender = transfer.Peer(host=connection, address=HOST, port=0, tls=tls(pki, "m1"))
    good = transfer.Peer(host=LocalConnection("m2"), address=HOST, port=0, tls=tls(pki, "m2"))
    bad = transfer.Peer(host=LocalConnection("m3"), address=HOST, port=0, tls=tls(pki, "stranger"))
    targets = [(good, str(tmp_path / "good")), (bad, str(tmp_path / "bad"))]
    progress: list[tuple[str, int, int]] = []
    failed = transfer.copy_directly(
        sender, str(source), targets, files.compute_sha256(source), lambda *update: progress.append(update)
    )
    assert failed == [bad]
    assert (tmp_path / "good").read_bytes() == source.read_bytes()
    assert not (tmp_path / "bad").exists()
