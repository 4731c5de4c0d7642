"""Run kubeadm's phases while the API server is down, on copies of a host's files.

kubeadm overwrites files in place, so it runs with ``--rootfs`` in a private directory. With a configuration file that
names a version, it asks neither the API server nor the internet.
"""

import contextlib
import json
from collections.abc import Iterator, Sequence
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell.shellwords import INTO, Line, join, line
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files, kubeadm_files
from requorum.survey.evidence.kubeadm import CERTIFICATES, KUBELET, ROOT, HostRepair

KUBEADM_SECONDS = 120.0
_SERVICE_NAME = "kubernetes.default.svc."


def configuration(repair: HostRepair, certificate: str = "") -> str:
    """Return a kubeadm configuration with which a certificate keeps its names, its type of key and its lifetime."""
    setup, names = repair.setup, {item.name: list(item.names) for item in repair.reissues}
    api = {"apiVersion": f"kubeadm.k8s.io/{'v1beta4' if setup.sets_lifetimes else 'v1beta3'}"}
    # kubeadm always adds the name and address of the `kubernetes` Service, which it derives from these two.
    domains = [
        name.removeprefix(_SERVICE_NAME) for name in names.get("apiserver", ()) if name.startswith(_SERVICE_NAME)
    ]
    networking = {"serviceSubnet": setup.service_subnet, "dnsDomain": next(iter(domains), "")}
    node = {
        **api,
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": setup.address},
        "nodeRegistration": {"name": setup.node, "criSocket": f"unix://{setup.socket}"},
    }
    cluster: dict[str, object] = {
        **api,
        "kind": "ClusterConfiguration",
        "kubernetesVersion": setup.version,
        "certificatesDir": setup.pki,
        "networking": {key: value for key, value in networking.items() if value},
        "apiServer": {"certSANs": names.get("apiserver", [])},
        "etcd": {"local": {"serverCertSANs": names.get("etcd-server", []), "peerCertSANs": names.get("etcd-peer", [])}},
    }
    if setup.sets_lifetimes:
        hours = next((item.seconds // 3600 for item in repair.lifetimes if item.name == certificate), 0)
        cluster |= {"certificateValidityPeriod": f"{hours}h"} if hours else {}
        cluster |= {"encryptionAlgorithm": setup.algorithm} if setup.algorithm else {}
    elif setup.algorithm.startswith("ECDSA"):
        cluster["featureGates"] = {"PublicKeysECDSA": True}
    return f"---\n{json.dumps(node)}\n---\n{json.dumps(cluster)}\n"


def config_path(run: str) -> str:
    """Return the path of the configuration, as kubeadm sees it."""
    return f"{ROOT}/requorum-{run}.yaml"


def config_lines(repair: HostRepair, run: str, name: str, previous: str) -> list[Line]:
    """Return the command that writes a certificate's configuration, unless that of the ``previous`` one is the same."""
    text = configuration(repair, name)
    if previous and text == configuration(repair, previous):
        return []
    return [line("printf", r"%s\n", *text.splitlines(), INTO, config_path(run))]


def renew_args(name: str, run: str) -> tuple[str, ...]:
    """Return the arguments with which kubeadm renews a certificate."""
    phase = ("init", "phase", "kubeconfig") if name == KUBELET else ("certs", "renew")
    return (*phase, name, "--config", config_path(run))


def issue_args(name: str, run: str) -> tuple[str, ...]:
    """Return the arguments with which kubeadm issues a certificate or kubeconfig that does not exist."""
    phase = "certs" if name in CERTIFICATES else "kubeconfig"
    return ("init", "phase", phase, name.removesuffix(".conf"), "--config", config_path(run))


def stage_path(run: str, path: str = "") -> Path:
    """Return kubeadm's private root directory, or the place of a host's ``path`` in it."""
    return Path(f"{ROOT}/requorum-{run}{path}")


@contextlib.contextmanager
def staging(host: Connection, repair: HostRepair, run: str, names: Sequence[str]) -> Iterator[None]:
    """Provide a private root directory with the CAs of the certificates ``names``."""
    host.call(files.remove_created, stage_path(run))
    try:
        host.call(files.make_dir, stage_path(run, ROOT))
        for ca in dict.fromkeys(map(repair.setup.ca_of, names)):
            for path in (f"{ca}.crt", f"{ca}.key"):
                host.call(kubeadm_files.copy_private, Path(path), stage_path(run, path))
        yield
    finally:
        host.call(files.remove_created, stage_path(run))


def run_kubeadm(host: Connection, repair: HostRepair, run: str, name: str, args: Sequence[str]) -> None:
    """Run kubeadm for the certificate ``name``, in its private root directory. Raises RequorumError if it fails."""
    setup = repair.setup
    host.call(files.write_durably, stage_path(run, config_path(run)), configuration(repair, name).encode())
    try:
        host.call(commands.run, [setup.program, f"--rootfs={stage_path(run)}", *args], seconds=KUBEADM_SECONDS)
    except commands.ProgramError as err:
        lines = [text for text in err.detail.splitlines() if not text.startswith("To see the stack trace")]
        raise RequorumError(f"`kubeadm {join(args[:-2])}` {err.outcome}: {''.join(lines[-1:])[:600]}") from err
