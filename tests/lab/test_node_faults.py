"""Faults beside etcd on kubeadm: the first screen names each, and one on-call ends with a working Kubernetes."""

import re

import pytest
from cryptography import x509

from lab.setups import kubeadm
from requorum.etcd.bolt.bbolt import Bolt
from requorum.survey.readers.containerd_state import BLOBS, METADATA

from . import host_faults as faults

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1800), pytest.mark.kubeadm]
CONTAINERD = "var/lib/containerd"


def empty_images(root):
    for program in ("etcd", "etcdctl", "kube-apiserver", "kube-controller-manager", "kube-scheduler"):
        for path in (root / CONTAINERD).glob(f"io.containerd.snapshotter.v1.*/snapshots/*/usr/local/bin/{program}"):
            path.write_bytes(b"")
    return "an unpacked image is damaged"


def tear_freelist(root):
    path = root / CONTAINERD / METADATA
    with Bolt(str(path)) as bolt:
        meta = bolt.meta
    with path.open("r+b") as file:
        if meta.freelist < meta.hwm:
            file.seek(meta.freelist * meta.page_size)
        else:  # containerd 1.7 and later store no freelist
            file.seek(meta.root * meta.page_size)
        file.write(bytes(meta.page_size))
    return METADATA


def zero_runtime_db(root):
    """No image's name survives, so the repair must recognize the blobs, or ask another host."""
    path = root / CONTAINERD / METADATA
    path.write_bytes(bytes(path.stat().st_size))
    return METADATA


def lose_blobs(root):
    for path in (root / CONTAINERD / BLOBS).glob("sha256/*"):
        path.write_bytes(b"")
    return zero_runtime_db(root)


def reset_sysctl(root):
    unit = root / "etc/systemd/system/lab-kubelet-host.service"
    unit.write_text(unit.read_text().replace("echo 10 >", "echo 0 >"))
    with (root / "var/lib/kubelet/config.yaml").open("a") as config:
        config.write("protectKernelDefaults: true\n")
    return "kernel.panic is 0"


def rename_host(root):
    (root / "etc/hostname").write_text("localhost-" + (root / "etc/hostname").read_text())
    return "kubelet's node name"


def disable_cri(root):
    config = root / "etc/containerd/config.toml"
    config.write_text(f'disabled_plugins = ["io.containerd.grpc.v1.cri"]\n{config.read_text()}')
    return "disables the CRI plugin"


def empty(path):
    def damage(root):
        faults.on_disk(root, path).write_bytes(b"")
        return path

    return damage


FAULTS = {
    "images": empty_images,
    "freelist": tear_freelist,
    "runtime-db": zero_runtime_db,
    "blobs": lose_blobs,
    "sysctl": reset_sysctl,
    "host-name": rename_host,
    "no-cri": disable_cri,
    "checkpoint": empty("var/lib/kubelet/cpu_manager_state"),
    "serving-key": empty("var/lib/kubelet/pki/kubelet.key"),
    "client-certificate": empty(faults.KUBELET_PEM),
}


def outage(world, fault, *, torn, damaged):
    """Cut the power, cause a fault on some hosts, and follow on-call."""
    objects = faults.create_objects(world)
    world.lab.cut()
    named = [FAULTS[fault](host.root) for host in damaged]
    if torn:
        faults.tear_dbs(world)
    world.lab.boot()
    transcript = faults.Follower(world=world).follow()
    first_screen = "".join(transcript.screen.partition(transcript.questions[0].text)[0].split())
    assert "".join(named[0].split()) in first_screen, transcript.screen
    assert transcript.code in (0, 3), f"{transcript.screen}\n{world.diagnosis()}"
    faults.assert_kubernetes_works(world, objects)
    return transcript


@pytest.mark.parametrize("torn", [False, True], ids=["intact", "torn"])
@pytest.mark.parametrize("hosts", [1, 3])
@pytest.mark.parametrize("fault", ["images", "freelist", "sysctl", "host-name"])
def test_outage_beside_etcd(up, fault, hosts, torn):
    world = up(kubeadm=True, hosts=hosts)
    outage(world, fault, torn=torn, damaged=world.hosts)


def test_containerds_cri_plugin_is_disabled(up):
    world = up(kubeadm=True, hosts=1)
    outage(world, "no-cri", torn=False, damaged=world.hosts)


@pytest.mark.parametrize("fault", ["runtime-db", "checkpoint", "serving-key", "client-certificate"])
def test_file_that_can_be_rebuilt(up, fault):
    world = up(kubeadm=True, hosts=1)
    outage(world, fault, torn=False, damaged=world.hosts)
    world.requorum("cleanup", world.run_name(), *world.yes, codes=(0, 3))
    root = world.hosts[0].root
    assert [*root.glob(f"{CONTAINERD}/*/*.requorum-*"), *root.glob("var/lib/kubelet/**/*.requorum-*")] == []


def test_images_come_from_another_host_if_the_blobs_are_gone(up):
    world = up(kubeadm=True, hosts=3)
    outage(world, "blobs", torn=False, damaged=world.hosts[1:])


ALT_NAMES = x509.SubjectAlternativeName
KUBERNETES, PKI = "etc/kubernetes", "etc/kubernetes/pki"
REGENERATED = {
    "manifests": [f"{KUBERNETES}/manifests/{name}.yaml" for name in ("etcd", "kube-apiserver", "kube-scheduler")],
    "kubelet": ["var/lib/kubelet/config.yaml", f"{KUBERNETES}/kubelet.conf", f"{PKI}/ca.crt", f"{PKI}/sa.key"],
    "certificates": [
        *(f"{PKI}/{name}" for name in ("etcd/peer.key", "etcd/server.crt", "apiserver.crt", "sa.pub")),
        *(f"{PKI}/front-proxy-ca.crt", f"{KUBERNETES}/scheduler.conf", f"{KUBERNETES}/admin.conf"),
    ],
    "runtime": ["etc/containerd/config.toml"],
    "shared": ["etc/containerd/config.toml", f"{PKI}/ca.key", f"{PKI}/sa.key", f"{PKI}/etcd/ca.crt"],
}


def names_in(root):
    certificates = [faults.on_disk(root, f"{PKI}/{name}.crt").read_bytes() for name in ("apiserver", "etcd/server")]
    names = [x509.load_pem_x509_certificate(it).extensions.get_extension_for_class(ALT_NAMES) for it in certificates]
    return [set(it.value) for it in names]


@pytest.mark.parametrize(
    ("group", "hosts", "torn"),
    [
        ("manifests", 1, True),
        ("kubelet", 1, False),
        ("certificates", 1, True),
        ("runtime", 1, False),
        ("shared", 3, False),
    ],
)
def test_emptied_files_are_regenerated(up, group, hosts, torn):
    world = up(kubeadm=True, hosts=hosts)
    objects, root = faults.create_objects(world), world.hosts[-1].root
    names = names_in(root)
    world.wait(lambda: "default" in faults.kubectl(world, "get", "serviceaccounts"), "the service account exists")
    token = faults.kubectl(world, "create", "token", "default").strip()
    pods = ("get", "pods", "-n", "kube-system", "-o=name")
    world.wait(lambda: len(faults.kubectl(world, *pods).split()) == 4 * hosts, "kubelet has created the mirror pods")
    world.lab.cut()
    for path in REGENERATED[group]:
        faults.on_disk(root, path).write_bytes(b"")
    if group == "certificates":
        faults.on_disk(root, f"{PKI}/apiserver-etcd-client.crt").unlink()
    if torn:
        faults.tear_dbs(world)
    world.lab.boot()
    transcript = faults.Follower(world=world).follow()
    print(transcript.screen)
    assert (transcript.code in (0, 3), transcript.fixes) == (True, []), world.diagnosis()
    faults.assert_kubernetes_works(world, objects)
    assert names_in(root) == names
    as_token = f"--kubeconfig=/dev/null -s https://127.0.0.1:6443 --insecure-skip-tls-verify --token={token}"
    assert "system:serviceaccount:default:default" in world.lab.ssh("node1", f"kubectl {as_token} auth whoami")


@pytest.mark.parametrize("moved", [False, True], ids=["lost", "old address"])
def test_the_endpoints_name_leads_nowhere_after_a_boot(up, moved):
    def name_the_endpoint(lab):
        config = lab.hosts[0].root / kubeadm.CONFIG[1:]
        config.write_text(re.sub(r'("controlPlaneEndpoint": ")[\d.]+', r"\1api.cluster.test", config.read_text()))
        with (lab.hosts[0].root / "etc/hosts").open("a") as hosts:
            hosts.write(f"{lab.hosts[0].address} api.cluster.test\n")

    world = up(kubeadm=True, hosts=1, before_boot=name_the_endpoint)
    objects = faults.create_objects(world)
    old = world.hosts[0].address
    world.lab.cut()
    if moved:
        faults.change_addresses(world)
    hosts = world.hosts[0].root / "etc/hosts"
    hosts.write_text(re.sub(".* api.cluster.test\n", f"{old} api.cluster.test\n" if moved else "", hosts.read_text()))
    world.lab.boot()
    if not moved:
        world.lab.wait_api()
    assert "the API endpoint's name api.cluster.test" in faults.Follower(world=world).follow().text
    faults.assert_kubernetes_works(world, objects)


def test_containerd_exits_on_the_records_in_an_intact_db(up):
    """A boot gives the scheduler a second sandbox, which then gets the name of the first."""
    world = up(kubeadm=True, hosts=1)
    objects = faults.create_objects(world)
    world.lab.cut()
    world.lab.boot()
    world.wait(lambda: world.lab.ssh("node1", "pgrep kube-scheduler", check=False), "the scheduler runs")
    world.lab.cut()
    db = world.hosts[0].root / CONTAINERD / METADATA
    db.write_bytes(re.sub(rb'("Name":"kube-scheduler-node1_kube-system_[0-9a-f]+_)1"', rb'\g<1>0"', db.read_bytes()))
    world.lab.boot()
    world.wait(lambda: "failed to reserve" in world.lab.ssh("node1", "journalctl -b -u containerd"), "containerd exits")
    assert "has records on which containerd exits" in faults.Follower(world=world).follow().text
    faults.assert_kubernetes_works(world, objects)


def test_images_whose_registry_is_down_are_found_under_other_names(up):
    world = up(kubeadm=True, hosts=1)
    objects = faults.create_objects(world)
    images = "ctr -n k8s.io images"
    rename = f"{images} tag $i other.test/${{i#*/}} && {images} rm $i"
    world.lab.ssh("node1", f"for i in $({images} list -q | grep -E '/(etcd|kube-).*:[v3]'); do {rename}; done; sync")
    world.lab.cut()
    world.lab.boot()
    world.wait(lambda: "ErrImagePull" in world.lab.ssh("node1", "journalctl -b -u kubelet"), "a pull fails")
    assert "is not on the host" in faults.Follower(world=world).follow().text
    faults.assert_kubernetes_works(world, objects)


def test_kubelets_dns_file_is_missing_after_a_boot(up):
    """The lab has no systemd-resolved, so a unit of that name writes its file."""
    world = up(kubeadm=True, hosts=1)
    objects, root = faults.create_objects(world), world.hosts[0].root
    world.lab.cut()
    (root / "etc/systemd/system/systemd-resolved.service").write_text(
        "[Service]\nType=oneshot\nRemainAfterExit=yes\nRuntimeDirectory=systemd/resolve\n"
        "ExecStart=/bin/touch /run/systemd/resolve/resolv.conf\n[Install]\nWantedBy=sysinit.target\n"
    )
    config = root / "var/lib/kubelet/config.yaml"
    config.write_text(
        re.sub("(?m)^resolvConf.*\n", "", config.read_text()) + "resolvConf: /run/systemd/resolve/resolv.conf\n"
    )
    world.lab.boot()
    assert "resolv.conf does not exist" in faults.Follower(world=world).follow().text
    faults.assert_kubernetes_works(world, objects)


def test_a_module_is_not_loaded_after_a_boot(up):
    """Modules belong to the kernel, which the lab shares. So a mount hides this one, and modprobe unmounts that."""
    world = up(kubeadm=True, hosts=1)
    objects, root = faults.create_objects(world), world.hosts[0].root
    modprobe = root / "usr/local/sbin/modprobe"
    modprobe.parent.mkdir(parents=True, exist_ok=True)
    modprobe.write_text('#!/bin/sh\n[ "$*" = br_netfilter ] && umount /proc/sys/net/bridge\n')
    modprobe.chmod(0o755)
    world.lab.ssh(
        "node1", "mkdir -p /etc/cni/net.d; : >/etc/cni/net.d/99-flannel; mount -t tmpfs none /proc/sys/net/bridge"
    )
    transcript = faults.Follower(world=world).follow()
    assert "br_netfilter is not loaded" in transcript.text
    assert (transcript.code in (0, 3), len(transcript.fixes)) == (True, 1), transcript.screen
    assert world.lab.ssh("node1", "cat /etc/modules-load.d/kubernetes.conf").split() == ["br_netfilter"]
    faults.assert_kubernetes_works(world, objects)
