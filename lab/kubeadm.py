"""A control plane that kubeadm makes: what lies on a host before it, and its configuration, as text. Nothing here acts.

kubeadm's own packages bring kubelet's unit with its drop-in, and nothing else that matters here. The settings beyond
the defaults are those without which kubelet and containerd do not run in a container of systemd-nspawn: control groups mounted
anew, three sysctls made to look as kubelet wants them, no quality of service groups, no lowered oom_score_adj, a snapshotter
that works on an overlay, no eviction on a machine whose disk is rather full. etcd's certificates are signed by an authority that
the lab's operator has, too.
"""

import json
from collections.abc import Sequence

from lab.kubespray import CERTIFICATES, EVENTS, MAIN, Place
from lab.options import Options

API_SERVER = "kube-apiserver"
CONTROLLERS = ("kube-controller-manager", "kube-scheduler")
PODS = {API_SERVER, *CONTROLLERS}
"""The control plane but for etcd."""
API_PORT = 6443
MANIFESTS = "/etc/kubernetes/manifests"
PKI = "/etc/kubernetes/pki/etcd"
CLIENT = "/etc/kubernetes/pki/apiserver-etcd-client"
"""The API server's certificate for etcd, without its ending."""
SOCKET = "/run/containerd/containerd.sock"
SNAPSHOTTER = "native"
CRI = 'plugins."io.containerd.grpc.v1.cri"'
CONFIG = "/etc/kubernetes/lab-kubeadm.yaml"
ADMIN = "/etc/kubernetes/admin.conf"
API = "kubeadm.k8s.io/v1beta4"
TOKEN = "abcdef.0123456789abcdef"  # noqa: S105 - opens a cluster of the lab
CERTIFICATE_KEY = "5e" * 32
POD_SUBNET = "10.244.0.0/16"
INIT = f"kubeadm init --config {CONFIG} --upload-certs --skip-phases=addon"
JOIN = f"kubeadm join --config {CONFIG}"
IN_A_CONTAINER = {
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": ["none"],  # an empty list is left out by kubeadm, and kubelet refuses its default
    "failCgroupV1": False,
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"imagefs.available": "0%", "nodefs.available": "0%", "memory.available": "0%"},
}
"""Of kubelet's configuration."""


def configuration(place: Place, places: Sequence[Place], options: Options, etcd: object) -> str:
    """What kubeadm is given on a host of the control plane: the first one of ``places`` begins the cluster, the others join it.
    ``etcd``: :func:`stacked_etcd` or :func:`external_etcd`."""
    first = places[0]
    node = {
        "name": place.name,
        "criSocket": f"unix://{SOCKET}",
        "imagePullPolicy": "IfNotPresent",
        "taints": [],
        "ignorePreflightErrors": ["SystemVerification"],  # from 1.35 on it refuses version 1 of control groups
        "kubeletExtraArgs": [{"name": "node-ip", "value": place.address}],
    }
    endpoint = {"advertiseAddress": place.address, "bindPort": API_PORT}
    if place != first:
        return _documents(
            {
                "apiVersion": API,
                "kind": "JoinConfiguration",
                "discovery": {
                    "bootstrapToken": {
                        "apiServerEndpoint": f"{first.address}:{API_PORT}",
                        "token": TOKEN,
                        "unsafeSkipCAVerification": True,
                    }
                },
                "controlPlane": {"localAPIEndpoint": endpoint, "certificateKey": CERTIFICATE_KEY},
                "nodeRegistration": node,
            }
        )
    return _documents(
        {
            "apiVersion": API,
            "kind": "InitConfiguration",
            "bootstrapTokens": [{"token": TOKEN, "ttl": "0s"}],
            "certificateKey": CERTIFICATE_KEY,
            "localAPIEndpoint": endpoint,
            "nodeRegistration": node,
        },
        {
            "apiVersion": API,
            "kind": "ClusterConfiguration",
            "kubernetesVersion": f"v{options.kubernetes}",
            "controlPlaneEndpoint": f"{first.address}:{API_PORT}",
            "networking": {"podSubnet": POD_SUBNET},
            "etcd": etcd,
            "apiServer": {"extraArgs": [_events_apart(places)] if options.kubespray else []},
        },
        {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "cgroupDriver": "cgroupfs",
            "failSwapOn": False,
            **IN_A_CONTAINER,
        },
    )


def stacked_etcd(options: Options, version: str) -> object:
    """etcd as a static pod beside each API server."""
    more = {"quota-backend-bytes": options.quota, "snapshot-count": options.snapshot_count}
    return {
        "local": {
            "dataDir": MAIN.data_dir,
            "imageTag": f"{version}-0",
            "extraArgs": [{"name": name, "value": str(value)} for name, value in more.items()],
        }
    }


def external_etcd(places: Sequence[Place], options: Options) -> object:
    """etcd that kubeadm does not run."""
    files = {"caFile": f"{PKI}/ca.crt", "certFile": f"{CLIENT}.crt", "keyFile": f"{CLIENT}.key"}
    if options.kubespray:
        client = f"{CERTIFICATES}/node-{places[0].name}"
        files = {"caFile": f"{CERTIFICATES}/ca.pem", "certFile": f"{client}.pem", "keyFile": f"{client}-key.pem"}
    return {"external": {"endpoints": [f"https://{place.address}:{MAIN.client_port}" for place in places], **files}}


def _events_apart(places: Sequence[Place]) -> object:
    servers = ";".join(f"https://{place.address}:{EVENTS.client_port}" for place in places)
    return {"name": "etcd-servers-overrides", "value": f"/events#{servers}"}


def _documents(*documents: object) -> str:
    """YAML, of which JSON is a part."""
    return "---\n".join(json.dumps(document, indent=1) + "\n" for document in documents)


def kubelet_files() -> dict[str, str]:
    """kubelet's unit and its drop-in as kubeadm's packages have them, and a drop-in of the lab's."""
    folder = "/etc/systemd/system"
    return {
        f"{folder}/kubelet.service": (
            "[Unit]\nDescription=kubelet: The Kubernetes Node Agent\nWants=network-online.target\n"
            "After=network-online.target\n\n[Service]\nExecStart=/usr/bin/kubelet\nRestart=always\n"
            "StartLimitInterval=0\nRestartSec=10\n\n[Install]\nWantedBy=multi-user.target\n"
        ),
        f"{folder}/kubelet.service.d/10-kubeadm.conf": (
            "[Service]\n"
            'Environment="KUBELET_KUBECONFIG_ARGS=--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf '
            '--kubeconfig=/etc/kubernetes/kubelet.conf"\n'
            'Environment="KUBELET_CONFIG_ARGS=--config=/var/lib/kubelet/config.yaml"\n'
            "EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env\nEnvironmentFile=-/etc/default/kubelet\nExecStart=\n"
            "ExecStart=/usr/bin/kubelet $KUBELET_KUBECONFIG_ARGS $KUBELET_CONFIG_ARGS $KUBELET_KUBEADM_ARGS "
            "$KUBELET_EXTRA_ARGS\n"
        ),
        f"{folder}/kubelet.service.d/20-lab.conf": ("[Unit]\nAfter=containerd.service lab-kubelet-host.service\n"),
    }


def network(number: int) -> str:
    """The configuration of the pods' network on a host: a bridge of its own."""
    ranges = [[{"subnet": f"10.244.{number}.0/24"}]]
    bridge = {"type": "bridge", "bridge": "cni0", "isGateway": True, "ipMasq": True}
    ipam = {"type": "host-local", "ranges": ranges, "routes": [{"dst": "0.0.0.0/0"}]}
    return json.dumps({"cniVersion": "1.0.0", "name": "lab", "plugins": [{**bridge, "ipam": ipam}]}, indent=1) + "\n"


def containerd_config(pause: str, options: Options) -> str:
    """containerd's configuration, with the programs of the pods' network where Debian has them."""
    if options.containerd_2:
        images, runtime = 'plugins."io.containerd.cri.v1.images"', 'plugins."io.containerd.cri.v1.runtime"'
        return (
            f'version = 3\n[{images}]\n  snapshotter = "{SNAPSHOTTER}"\n[{images}.pinned_images]\n  sandbox = "{pause}"\n'
            f'[{runtime}]\n  restrict_oom_score_adj = true\n[{runtime}.cni]\n  bin_dirs = ["/usr/lib/cni"]\n'
        )
    return (
        f'version = 2\n[{CRI}]\n  restrict_oom_score_adj = true\n  sandbox_image = "{pause}"\n'
        f'[{CRI}.containerd]\n  snapshotter = "{SNAPSHOTTER}"\n[{CRI}.cni]\n  bin_dir = "/usr/lib/cni"\n'
    )


def host_unit() -> str:
    """The unit that makes the host one on which kubelet runs: control groups it may write to, sysctls as it wants them."""
    sysctls = {"kernel/panic": 10, "kernel/panic_on_oops": 1, "vm/overcommit_memory": 1}
    lines = [
        "ExecStart=/bin/sh -c 'for one in /sys/fs/cgroup/*; do mount -o remount,bind,rw $one || true; done'",
        "ExecStart=/bin/sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'",
    ]
    for name, value in sysctls.items():
        path = f"/run/lab-{name.replace('/', '-')}"
        lines.append(f"ExecStart=/bin/sh -c 'echo {value} >{path}; mount --bind {path} /proc/sys/{name}'")
    return (
        "[Unit]\nDescription=what a kubelet wants of its host\nAfter=lab-network.service\nBefore=containerd.service\n\n"
        "[Service]\nType=oneshot\nRemainAfterExit=yes\n"
        + "\n".join(lines)
        + "\n\n[Install]\nWantedBy=multi-user.target\n"
    )
