"""Generate an etcd CA and the member, admin and node certificates that Kubespray issues to each host."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from lab.programs import run
from requorum.hosts.parallel import parallel_map

KINDS = ("member", "admin", "node")
DAYS = "3650"
KEY_OPTIONS = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")


def generate(directory: Path, hosts: Mapping[str, Sequence[str]]) -> None:
    """Write ca.pem, ca-key.pem, KIND-HOST.pem and KIND-HOST-key.pem to ``directory``.

    ``hosts`` maps each host to its names and addresses. As in Kubespray, every certificate lists all hosts and is valid
    for both client and server authentication.
    """
    directory.mkdir(parents=True)
    run(
        [
            *("openssl", "req", "-x509", *KEY_OPTIONS, "-days", DAYS, "-subj", "/CN=etcd-ca"),
            *("-addext", "keyUsage=critical,keyCertSign,cRLSign,digitalSignature"),
            *("-keyout", directory / "ca-key.pem", "-out", directory / "ca.pem"),
        ]
    )
    all_names = sorted({name for names in hosts.values() for name in names} | {"localhost", "127.0.0.1"})
    alt_names = ",".join(f"{'IP' if name[0].isdigit() else 'DNS'}:{name}" for name in all_names)
    jobs = [(kind, host) for host in hosts for kind in KINDS]
    parallel_map(lambda job: _sign(directory, *job, alt_names), jobs, limit=4)
    for path in directory.glob("*-key.pem"):
        path.chmod(0o600)


def _sign(directory: Path, kind: str, host: str, alt_names: str) -> None:
    run(
        [
            *("openssl", "req", "-x509", *KEY_OPTIONS, "-days", DAYS, "-subj", f"/CN=etcd-{kind}-{host}"),
            *("-CA", directory / "ca.pem", "-CAkey", directory / "ca-key.pem"),
            *("-addext", "basicConstraints=critical,CA:FALSE", "-addext", f"subjectAltName={alt_names}"),
            *("-addext", "extendedKeyUsage=clientAuth,serverAuth"),
            *("-addext", "keyUsage=critical,digitalSignature,keyEncipherment"),
            *("-keyout", directory / f"{kind}-{host}-key.pem", "-out", directory / f"{kind}-{host}.pem"),
        ]
    )
