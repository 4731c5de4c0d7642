"""Give a lab what etcd needs in a StatefulSet or under Compose: images, DNS, routes between pods, Helm and Compose."""

import json
import shutil
from pathlib import Path

from lab.lab import Lab
from lab.machines import images, network, rootfs
from lab.machines.host import Host
from lab.options import Options
from lab.programs import LabError, run
from lab.setups import kubeadm, kubespray
from lab.tools import conda, kubernetes
from requorum.features.rehearsal import debian
from requorum.hosts.parallel import parallel_map
from requorum.hosts.workload_target import DEFAULT_IMAGE

CHART = Path(__file__).parents[1] / "chart"
PLAIN_IMAGE = "docker.io/lab/etcd:plain"
"""An image without a shell, like upstream's. Its user is 1001."""
SCRIPTED_IMAGE = "docker.io/lab/etcd:scripted"
"""An image with Bitnami's paths, and the start script from the lab's chart."""
DNS_ADDRESS = "10.96.0.10"
IMPORT_SECONDS = 600.0
_PACKAGES = {"coredns": "coredns", "helm": "kubernetes-helm", "docker-compose": "docker-compose"}
_SCRIPT_PROGRAMS = ("bash", "cat", "cut", "grep", "ls", "mkdir", "mv", "rm", "sleep", "tail", "timeout")
_SHARED = ("/bitnami/etcd/data",)
"""As in Bitnami's image, etcd's user can write to its data dir only through group 0, and not to the directory above."""
STORAGE_CLASS = "local"
_COREFILE = f"""cluster.local:53 in-addr.arpa:53 {{
    bind {DNS_ADDRESS}
    kubernetes cluster.local in-addr.arpa {{
        kubeconfig {kubeadm.ADMIN} kubernetes-admin@kubernetes
    }}
}}
.:53 {{
    bind {DNS_ADDRESS}
    template ANY ANY {{
        match "^.*$"
        rcode NXDOMAIN
    }}
}}
"""


def program(name: str) -> Path:
    """Return the path of coredns, helm or docker-compose, downloading it if needed."""

    def download(directory: Path) -> None:
        with rootfs.build_directory(directory) as work:
            conda.install(work / "prefix", [_PACKAGES[name]], "--no-deps")
            (work / "done").mkdir()
            shutil.copy(next(path for path in (work / "prefix").rglob(name) if path.is_file()), work / "done")
            (work / "done").rename(directory)

    return rootfs.cached_build(name, (_PACKAGES[name],), download) / name


def prepare(options: Options) -> list[Path]:
    """Download the programs, and return the archives of the images. Safe to call concurrently."""
    for name in _PACKAGES:
        program(name)
    scripts = sorted((CHART / "scripts").iterdir())
    recipe = (options.etcd_dir, *_SCRIPT_PROGRAMS, *_SHARED, *(path.read_text() for path in scripts))
    built = rootfs.cached_build("chart-images", recipe, lambda it: _build_images(it, Path(options.etcd_dir), scripts))
    return [*built.iterdir(), rootfs.cached_build("helper-image", (DEFAULT_IMAGE,), _build_helper) / "helper.tar"]


def _build_images(directory: Path, etcd_dir: Path, scripts: list[Path]) -> None:
    def binaries(folder: str) -> dict[str, Path]:
        return {f"{folder}/{name}": etcd_dir / name for name in ("etcd", "etcdctl", "etcdutl")}

    with rootfs.build_directory(directory) as work:
        images.write(work / "done/plain.tar", PLAIN_IMAGE, binaries("/usr/local/bin"), [], user="1001")
        files = {f"/opt/bitnami/scripts/etcd/{path.name}": path for path in scripts} | binaries("/opt/bitnami/etcd/bin")
        files |= {f"/bin/{name}": Path("/usr/bin", name) for name in _SCRIPT_PROGRAMS}
        start, search = ["/opt/bitnami/scripts/etcd/run.sh"], "/opt/bitnami/etcd/bin"
        images.write(
            work / "done/scripted.tar", SCRIPTED_IMAGE, files, start, user="1001", search=search, shared=_SHARED
        )
        (work / "done").rename(directory)


def _build_helper(directory: Path) -> None:
    """Build Debian's essential packages and Python under the name of the stock image, which cannot be pulled here."""
    with rootfs.build_directory(directory) as work:
        excluded = [f"--dpkgopt=path-exclude={path}" for path in rootfs.EXCLUDED_PATHS]
        argv = ["mmdebstrap", "--quiet", "--mode=root", "--variant=essential", "--include=python3", *excluded]
        run([*argv, rootfs.RELEASE, work / "layer.tar", debian.archive_address()], seconds=rootfs.BUILD_SECONDS)
        images.write_layer(work / "done/helper.tar", DEFAULT_IMAGE, (work / "layer.tar").read_bytes(), [])
        (work / "done").rename(directory)


def programs(lab: Lab) -> Path:
    """Return the directory of the operator's kubectl and Helm."""
    return lab.directory / "bin"


def set_up(lab: Lab, storage_driver: str = "overlay2") -> None:
    """Prepare every host, and give Docker the ``storage_driver``.

    Raises LabError if the lab has neither a container engine nor a management cluster.
    """
    if not (lab.options.engine or (lab.options.kubeadm and lab.options.management)):
        raise LabError(
            f"lab {lab.name} cannot run workloads", "create it with `--kubeadm --management` or `--engine docker`"
        )
    archives = prepare(lab.options)
    programs(lab).mkdir(exist_ok=True)
    if lab.options.kubeadm:
        for path in (program("helm"), kubernetes.binaries(lab.options.kubernetes) / "kubectl"):
            (programs(lab) / path.name).unlink(missing_ok=True)
            (programs(lab) / path.name).symlink_to(path)
        for route in _routes(lab):
            run(network.enter(lab.name, route.split()))
    parallel_map(lambda host: _set_up_host(lab, host, archives, storage_driver), lab.hosts)
    if lab.options.kubeadm:
        metadata = {"name": STORAGE_CLASS, "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        fields = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
        default = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": metadata, **fields}
        lab.kubectl("apply", "--validate=false", "-f", "-", stdin_json=default)


def _routes(lab: Lab, own: Host | None = None) -> list[str]:
    numbered = enumerate(lab.hosts, 1)
    return [f"ip route replace 10.244.{number}.0/24 via {host.address}" for number, host in numbered if host != own]


def _set_up_host(lab: Lab, host: Host, archives: list[Path], storage_driver: str) -> None:
    if lab.options.engine:
        shutil.copy(program("docker-compose"), host.root / "usr/local/bin")
        lab.ssh(host.name, ["systemctl", "disable", "--now", *kubespray.SERVICES])
        lab.ssh(host.name, f"systemctl disable --now etcd && {lab.options.engine} rm -f {host.etcd_name}")
    if lab.options.engine == "podman":  # udev does this on a real host; only a node of the host's own is changed
        lab.ssh(host.name, "mountpoint -q /dev/net/tun || chmod 666 /dev/net/tun")
    if lab.options.engine == "docker":
        settings = host.root / "etc/docker/daemon.json"
        settings.write_text(json.dumps(json.loads(settings.read_text()) | {"storage-driver": storage_driver}))
        lab.ssh(host.name, "systemctl restart docker")
    load = f"{lab.options.engine} load -i" if lab.options.engine else "ctr -n k8s.io images import"
    for archive in archives:
        shutil.copy(archive, host.root / "root/image.tar")
        lab.ssh(host.name, f"{load} /root/image.tar && rm /root/image.tar", timeout=IMPORT_SECONDS)
    if lab.options.engine:
        return
    if not (host.root / "usr/local/bin/coredns").exists():
        shutil.copy(program("coredns"), host.root / "usr/local/bin")
    (host.root / "etc/Corefile").write_text(_COREFILE)
    # etcd checks a peer's address against its certificate, so traffic between pods must not be masqueraded.
    before = [
        f"ip address replace {DNS_ADDRESS}/32 dev lo",
        f"iptables -w -t nat -I POSTROUTING -s {kubeadm.POD_SUBNET} -d {kubeadm.POD_SUBNET} -j ACCEPT",
        *_routes(lab, host),
    ]
    (host.root / "etc/systemd/system/lab-dns.service").write_text(
        "[Unit]\nAfter=lab-network.service\nStartLimitIntervalSec=0\n\n[Service]\n"
        + "".join(f"ExecStartPre={command}\n" for command in before)
        + "ExecStart=/usr/local/bin/coredns -conf /etc/Corefile\nRestart=always\nRestartSec=1\n\n"
        "[Install]\nWantedBy=multi-user.target\n"
    )
    lab.ssh(host.name, "systemctl enable --now lab-dns")
