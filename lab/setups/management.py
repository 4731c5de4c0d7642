"""Turn a kubeadm lab into a management cluster, whose pods run requorum against other labs."""

import shutil
from collections.abc import Sequence
from pathlib import Path

from lab.lab import Lab
from lab.machines import network
from lab.programs import LabError
from lab.setups import kubeadm
from requorum.features.fleet.model import JobSettings

IMPORT_SECONDS = 900.0
SETTINGS = JobSettings()


def set_up(management: Lab, image: Path) -> None:
    """Load an image archive, create the Jobs' namespace, and let pods reach the API server. Safe to repeat."""
    if not (management.api_hosts and management.options.management):
        raise LabError(f"lab {management.name} cannot run Jobs", "create it with `./dev lab up --kubeadm --management`")
    for name in management.api_hosts:
        shutil.copy(image, management.host(name).root / "root/image.tar")
        management.ssh(name, "ctr -n k8s.io images import /root/image.tar", timeout=IMPORT_SECONDS)
        _route_api_service(management, name)
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    _apply(management, kind="Namespace", metadata={"name": SETTINGS.namespace, "labels": labels})


def grant_access(management: Lab, managed: Sequence[Lab]) -> None:
    """Let pods log in to the hosts of the management cluster and of the ``managed`` labs."""
    key = management.directory / "keys/id"
    for lab in managed:
        network.connect(management.name, lab.name)
        for host in lab.machines:
            for home in ("root", "home/admin"):
                with (host.root / home / ".ssh/authorized_keys").open("a") as file:
                    file.write(key.with_suffix(".pub").read_text())
    known_hosts = "".join((lab.directory / "known_hosts").read_text() for lab in (management, *managed))
    write_secret(management, SETTINGS.ssh_secret, {"ssh-privatekey": key.read_text(), "known_hosts": known_hosts})


def write_secret(management: Lab, name: str, values: dict[str, str]) -> None:
    """Create or update a Secret in the Jobs' namespace."""
    metadata = {"name": name, "namespace": SETTINGS.namespace}
    _apply(management, kind="Secret", metadata=metadata, stringData=values)


def _apply(management: Lab, **fields: object) -> None:
    management.kubectl(
        "apply",
        "--server-side",
        "--force-conflicts",
        "--validate=false",
        "-f",
        "-",
        stdin_json={"apiVersion": "v1", **fields},
    )


def _route_api_service(management: Lab, host: str) -> None:
    """Forward the ``kubernetes`` Service to a host's API server, because the lab has no kube-proxy."""
    address = management.kubectl("get", "service/kubernetes", "-o", "jsonpath={.spec.clusterIP}")
    server = f"{management.host(host).address}:{kubeadm.API_PORT}"
    rule = f"-d {address} -p tcp --dport 443 -j DNAT --to-destination {server}"
    commands = "".join(f"ExecStart=iptables -w -t nat -A {chain} {rule}\n" for chain in ("PREROUTING", "OUTPUT"))
    (management.host(host).root / "etc/systemd/system/lab-api-route.service").write_text(
        f"[Service]\nType=oneshot\nRemainAfterExit=yes\n{commands}\n[Install]\nWantedBy=multi-user.target\n"
    )
    management.ssh(host, "systemctl enable --now lab-api-route")
