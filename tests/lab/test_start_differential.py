"""A start check agrees with the real program: each drawn host is surveyed, and then started under its own unit.

``REQUORUM_SEED=N`` draws other hosts, and ``REQUORUM_CHECKS='A B'`` only those of some checks.
The table of each test is printed with ``-s``.
"""

import contextlib
import os
import shutil
from collections import Counter
from datetime import UTC, datetime, timedelta
from random import Random

import pytest

from lab.machines import certificates
from lab.programs import LabError
from lab.setups.kubespray import CERTIFICATES
from requorum.base.runtime.polling import wait_until
from requorum.verdict.start_checks import check_of
from tests.limits import scaled_timeout

from . import host_faults as faults

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(5400)]
ONLY = os.environ.get("REQUORUM_CHECKS", "").split()
LOCAL = "127.0.0.1:2379"
SEED = int(os.environ.get("REQUORUM_SEED") or 0)
CA, CERT, KEY = (f"{CERTIFICATES}/{name}.pem" for name in ("ca", "member-node1", "member-node1-key"))
DROP_IN = "/etc/systemd/system/etcd.service.d/drawn.conf"
PLAIN_CLIENTS = "sed -i '/CLIENT_URLS\\|ENDPOINTS/s/https/http/g' /etc/etcd.env"
DATA = "/var/lib/etcd"
OTHER_ADDRESS = "192.0.2.7"


def setting(name, value):
    return f"echo ETCD_{name}={value} >>/etc/etcd.env"


def unit(*lines):
    return " && ".join(f"echo '{line}' >>{DROP_IN}" for line in lines)


def listen_at(place):
    return setting("LISTEN_METRICS_URLS", f"http://{place}")


def hold(port):
    return f"systemd-run --unit=holder --service-type=notify /usr/sbin/sshd -D -p {port}"


def on_volume(options):
    return f"mount -t tmpfs -o {options} volume {DATA} && cp -a --sparse=never /root/saved/etcd/. {DATA} && chown etcd {DATA}"


def leave_mib(count):
    return f"{on_volume('size=200m')} && {{ cat /dev/zero >{DATA}/filler; truncate -s -{count}M {DATA}/filler; }}"


def leave_inodes(count):
    fill = f"mkdir {DATA}/filler && for n in $(seq 100); do touch {DATA}/filler/$n; done 2>/dev/null"
    return f"{on_volume('nr_inodes=100')} && {fill}; for n in $(seq {count}); do rm {DATA}/filler/$n; done"


def in_fstab(point, options="bind"):
    return f"echo '/srv/disk {point} none {options} 0 0' >>/etc/fstab"


MOVE_TO_DISK = f"mv {DATA} /srv/disk && install -d -o etcd -m 700 {DATA}"
REMOVE_FILLER = unit(f"ExecStartPre=+/bin/rm -r {DATA}/filler")
HOSTS = {
    "mount": [
        (f"{MOVE_TO_DISK} && {in_fstab(DATA)}", f"mount {DATA}"),
        (f"{MOVE_TO_DISK} && {in_fstab(DATA, 'bind,nofail')}", f"mount {DATA}"),
        (in_fstab(f"{DATA}-old"),),
        (f"echo '# /srv/disk {DATA} none bind 0 0' >>/etc/fstab",),
    ],
    "space": [(leave_mib(0), REMOVE_FILLER), (leave_mib(2),), (leave_mib(47),), (leave_mib(100),)],
    "inodes": [(leave_inodes(0), REMOVE_FILLER), *((leave_inodes(count),) for count in (1, 2, 3, 8, 20))],
    "certificate-dates": [
        (f"cp /root/expired.pem {CERT}", PLAIN_CLIENTS),
        (f"cp /root/expired-ca.pem {CA}", f"cat /root/saved/ssl/ca.pem >>{CA}", PLAIN_CLIENTS),
        (f"cat /root/expired-ca.pem >>{CA}", f"cat {KEY} >>{CA}"),
        (f"cat /root/expired.pem >>{CERT}", f"cat {KEY} >>{CERT}"),
        (setting("PEER_CERT_FILE", "/srv/expired.pem"), PLAIN_CLIENTS),
        (setting("CERT_FILE", "/missing.pem"), PLAIN_CLIENTS),
        (setting("TRUSTED_CA_FILE", "/missing.pem"), PLAIN_CLIENTS),
        (f": >{KEY}", PLAIN_CLIENTS),
        (f"rm {CERTIFICATES}/admin-node1.pem", PLAIN_CLIENTS),
        (f"mv {KEY} /root/key.pem", unit(f"ExecStartPre=+/bin/cp -p /root/key.pem {KEY}")),
    ],
    "permissions": [
        (
            f"chown root:root {KEY} && chmod 640 {KEY}",
            unit("SupplementaryGroups=root"),
            unit("AmbientCapabilities=CAP_DAC_READ_SEARCH"),
            unit("AmbientCapabilities=CAP_NET_BIND_SERVICE"),
            unit(f"ExecStartPre=+/bin/chmod 644 {KEY}"),
        ),
        ("chown -R root:root /var/lib/etcd", unit("ExecStartPre=+/bin/chown -R etcd /var/lib/etcd")),
        (f"chown root {CERTIFICATES} && chmod 700 {CERTIFICATES}", f"chmod 711 {CERTIFICATES}"),
    ],
    "address": [
        (listen_at(f"{OTHER_ADDRESS}:2381"), unit(f"ExecStartPre=+/bin/ip address replace {OTHER_ADDRESS}/32 dev lo")),
        (listen_at("127.0.0.9:2381"),),
    ],
    "port": [(hold(2380), unit("ExecStartPre=+/bin/systemctl stop holder")), (hold(2381), listen_at("127.0.0.1:2381"))],
    "proxy-dir": [("mkdir /var/lib/etcd/proxy", unit("ExecStartPre=+/bin/rmdir /var/lib/etcd/proxy"))],
}
"""For each check, a change to a host, followed by further ones that may or may not decide whether etcd starts."""
RESET = (
    f"systemctl kill -s KILL etcd; systemctl stop etcd holder; systemctl reset-failed; "
    f"ip address delete {OTHER_ADDRESS}/32 dev lo; "
    "ip rule delete priority 7; ip rule delete priority 8; "
    f"umount {DATA}; rm -rf {DATA} /srv/disk {CERTIFICATES}; cp -a /root/saved/ssl {CERTIFICATES}; "
    "cp -a /root/saved/etcd /var/lib; cp /root/saved/etcd.env /root/saved/fstab /root/saved/hosts /etc; "
    f"printf '[Service]\\nRestart=no\\nTimeoutStartSec=60\\n' >{DROP_IN}"
)


TLS = "--cacert=ca.pem --cert=admin-node1.pem --key=admin-node1-key.pem"
SAVE = (
    f"systemctl stop etcd; touch /etc/fstab; rm -rf /root/saved; mkdir -p /root/saved {os.path.dirname(DROP_IN)} && "
    f"cp -a {CERTIFICATES} {DATA} /etc/etcd.env /etc/fstab /etc/hosts /root/saved"
)


def each_change(table):
    """Return each change alone, and with each further one."""
    return [
        (check, (first, *more))
        for check, changes in table.items()
        for first, *further in changes
        for more in ((), *((it,) for it in further))
    ]


def draws(rng):
    """Yield every change, and then pairs from different checks. Those that replace the same files are not paired."""
    yield from each_change(HOSTS)
    hosts = each_change({check: HOSTS[check] for check in ("permissions", "address", "port", "proxy-dir")})
    for _ in range(6):
        (check, first), (other, second) = rng.sample(hosts, 2)
        if check != other:
            yield check, (*first, *second)


def succeeds(world, command, seconds=90):
    with contextlib.suppress(LabError):
        world.lab.ssh("node1", command, timeout=scaled_timeout(seconds))
        return True
    return False


def etcd_works(world):
    """Return whether the unit starts, and a client with the original certificates finds its key and can write."""
    ask = "etcdctl --command-timeout=3s --endpoints"
    megabyte = "seq 160000"  # on a full disk, etcd may serve until its db has to grow
    use = "{0} get kept | grep -q kept && {1} | {0} put new && sleep 0.3 && {0} put new 1"
    uses = [use.format(f"{ask} {it}", megabyte) for it in (f"https://{LOCAL} {TLS}", LOCAL)]
    return succeeds(world, f"systemctl start etcd && cd /root/saved/ssl && {{ {uses[0]} || {{ {uses[1]}; }}; }}")


class Table:
    """The outcome of each drawn host."""

    def __init__(self):
        self.counts, self.wrong = Counter(), []

    def add(self, check, host, *, works, refused, named):
        outcome = "false refusals" if works and refused else "missed" if not (works or named) else ""
        self.counts.update([(check, "drawn"), (check, outcome), (check, "" if works else "failed")])
        self.wrong += [(outcome, host)] if outcome else []
        print(f"{check}: {'works' if works else 'fails'} {outcome.upper()} {host}", flush=True)

    def compare(self, check, changes, world, start):
        """Survey the stopped hosts, and then start them."""
        findings = world.survey()["verdict"]["findings"]
        codes = ("files-denied", "runtime-file-damaged")
        found = [it for it in findings if (check_of(it["code"]) or it["code"] in codes) and it["level"] != "info"]
        found = [it for it in found if it["code"] != "kubelet-down" or it["level"] == "danger"]  # the test stopped it
        refused = any(it["level"] == "danger" for it in found)
        host = (changes, [it["text"] for it in found])
        self.add(check, host, works=start(world), refused=refused, named=bool(found))

    def require_agreement(self):
        columns = ("drawn", "failed", "false refusals", "missed")
        print("\ncheck | " + " | ".join(columns))
        for check in dict.fromkeys(check for check, _ in self.counts):
            print(" | ".join([check, *(str(self.counts[check, column]) for column in columns)]))
        assert self.counts
        assert self.wrong == []


def selected(hosts):
    if not (chosen := [(check, changes) for check, changes in hosts if check in ONLY or not ONLY]):
        pytest.skip("REQUORUM_CHECKS names none of this test's checks")
    return chosen


def test_checks_of_a_unit_agree_with_etcd(up):
    world = up(hosts=1, user="etcd")
    root, past = world.hosts[0].root, datetime.now(UTC) - timedelta(days=2)
    for path, target in ((CERT, "root/expired.pem"), (CERT, "srv/expired.pem"), (CA, "root/expired-ca.pem")):
        (root / target).write_bytes(certificates.reissue((root / path[1:]).read_bytes(), world.lab.pki, end=past))
    world.lab.ssh("node1", f"cd {CERTIFICATES} && etcdctl --endpoints https://{LOCAL} {TLS} put kept 1 && {SAVE}")
    table = Table()
    for check, changes in selected(draws(Random(SEED))):
        world.lab.ssh("node1", RESET)
        world.lab.ssh("node1", "; ".join([*changes, "systemctl daemon-reload"]))
        table.compare(check, changes, world, etcd_works)
    table.require_agreement()


def on(hosts, change):
    """Return a change that only some hosts make. Each is named by its number."""
    return f"case $(hostname) in node[{hosts}]) {change};; esac"


def peer_certificate(name):
    return setting("PEER_CERT_FILE", f"/srv/{name}.pem")


def drop(direction):
    return f"ip rule add priority {7 + (direction == 'sport')} ipproto 6 {direction} 2380 blackhole"


OTHER_ISSUER = f"{peer_certificate('other')}; {setting('PEER_KEY_FILE', '/srv/other-key.pem')}"
TRUST_BOTH = f"cat /srv/other-ca.pem >>{CA}"
BY_ADDRESS = {
    "certificate-names": [
        (on("123", peer_certificate("misnamed")), setting("PEER_CLIENT_CERT_AUTH", "false")),
        (on("3", peer_certificate("misnamed")), setting("EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION", "true")),
        (on("3", peer_certificate("only-names")),),
        (peer_certificate("only-address"),),
    ],
    "certificate-issuer": [
        (on("3", OTHER_ISSUER), TRUST_BOTH, on("1", TRUST_BOTH)),
        (OTHER_ISSUER, TRUST_BOTH),
        (on("3", f"cp /srv/other-ca.pem /srv/peers.pem; {setting('PEER_TRUSTED_CA_FILE', '/srv/peers.pem')}"),),
    ],
    "peer-connection": [
        (drop("dport"),),
        (on("3", drop("dport")), on("3", drop("sport"))),
        (on("3", drop("sport")),),
        (on("23", drop("sport")),),
        ("ip rule add priority 7 ipproto 6 dport 2381 blackhole",),
    ],
}
FORGET = "sed -i '/node[{}]/d' /etc/hosts"
ONLY_NAME_FOR_CLIENTS = setting("CERT_FILE", "/srv/only-names.pem")
BY_NAME = {
    "name-resolution": [
        (FORGET.format("123"), unit("ExecStartPre=+/bin/cp /root/saved/hosts /etc/hosts")),
        (on("3", FORGET.format("12")), on("12", FORGET.format("3"))),
        (on("12", FORGET.format("3")),),
        (on("3", FORGET.format("3")),),
        (setting("ADVERTISE_CLIENT_URLS", "https://gone.invalid:2379"), ONLY_NAME_FOR_CLIENTS),
        ("sed -i 's#^ETCD_INITIAL_CLUSTER=.*#&,gone=https://gone.invalid:2380#' /etc/etcd.env",),
    ]
}


def all_members_work(world):
    for host in world.hosts:
        world.lab.ssh(host.name, "systemctl start --no-block etcd")
    endpoints = ",".join(f"https://{host.address}:2379" for host in world.hosts)
    flags = f"--command-timeout=2s {TLS} --insecure-skip-tls-verify"  # a client may reach a member by any name
    ask = f"cd /root/saved/ssl && etcdctl {flags} --endpoints {endpoints} endpoint health"
    return wait_until(lambda: succeeds(world, ask), scaled_timeout(5), 0.5)


def write_peer_certificates(world):
    other = world.folder / "other"
    certificates.generate(other, {host.name: (host.name, host.address) for host in world.hosts})
    for host in world.hosts:
        own = (host.root / CERTIFICATES[1:] / f"member-{host.name}.pem").read_bytes()
        for name, names in (("misnamed", ["node9"]), ("only-names", [host.name]), ("only-address", [host.address])):
            (host.root / f"srv/{name}.pem").write_bytes(certificates.reissue(own, world.lab.pki, names=names))
        for name, source in (("", f"member-{host.name}"), ("-key", f"member-{host.name}-key"), ("-ca", "ca")):
            shutil.copy(other / f"{source}.pem", host.root / f"srv/other{name}.pem")


def name_the_peers(world):
    etcdctl = f"cd {CERTIFICATES} && etcdctl --endpoints https://{LOCAL} {TLS}"
    for row in world.lab.ssh("node1", f"{etcdctl} member list").splitlines():
        (host,) = (host for host in world.hosts if host.etcd_name == row.split(", ")[2])
        world.lab.ssh("node1", f"{etcdctl} member update {row.split(',')[0]} --peer-urls=https://{host.name}:2380")
    rename = ";".join(f"/INITIAL_/s#//{host.address}:2380#//{host.name}:2380#g" for host in world.hosts)
    names = "".join(f"{host.address} {host.name}\n" for host in world.hosts)
    for host in world.hosts:
        world.lab.ssh(
            host.name, f"sed -i '{rename}' /etc/etcd.env && printf '127.0.0.1 localhost\n{names}' >/etc/hosts"
        )


@pytest.mark.parametrize("changes", [BY_ADDRESS, BY_NAME], ids=["addresses", "names"])
def test_checks_of_the_peers_agree_with_etcd(up, changes):
    world, table = up(hosts=3), Table()
    write_peer_certificates(world)
    if changes is BY_NAME:
        name_the_peers(world)
    for host in world.hosts:
        world.lab.ssh(host.name, f"echo nameserver 127.0.0.1 >/etc/resolv.conf; {SAVE}")
    for check, drawn in selected(each_change(changes)):
        for command in (RESET, "; ".join([*drawn, "systemctl daemon-reload"])):
            for host in world.hosts:
                world.lab.ssh(host.name, command)
        table.compare(check, drawn, world, all_members_work)
    table.require_agreement()


KUBELET, KUBELET_DROP_IN = "/var/lib/kubelet", "/etc/systemd/system/kubelet.service.d/drawn.conf"
CONTAINERD_CONFIG = "/etc/containerd/config.toml"


def configure(name, value):
    return f"sed -i '/^{name}:/d' {KUBELET}/config.yaml; echo '{name}: {value}' >>{KUBELET}/config.yaml"


def kubelet_unit(line):
    return f"printf '[Service]\\n%s\\n' '{line}' >>{KUBELET_DROP_IN}"


def kubelet_flag(flag):
    return f"echo KUBELET_EXTRA_ARGS={flag} >/etc/default/kubelet"


SWAP = (
    "(cat /proc/swaps; echo '/swap.img file 1024 0 -2') >/run/swaps; mount --bind /run/swaps /proc/swaps; "
    "printf '#!/bin/sh\\numount /proc/swaps\\n' >/run/swapoff; install /run/swapoff /usr/local/sbin"
)
"""Swap belongs to the kernel, which the lab shares. So a file is bound over /proc/swaps, and swapoff unbinds it."""
NO_PANIC = "echo 0 >/proc/sys/kernel/panic"
"""The lab has bound a file over this setting."""
SYSTEMD_CGROUPS = (
    'printf \'[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]\\nruntime_type = "io.containerd.runc.v2"\\n'
    f"options = {{ SystemdCgroup = true }}\\n' >>{CONTAINERD_CONFIG}; systemctl restart containerd"
)
NODES = {
    "node-files": [
        *(
            (f": >{KUBELET}/{name}",)
            for name in ("memory_manager_state", "config.yaml", "pki/kubelet.crt", "pki/kubelet-client-current.pem")
        ),
        (f": >{KUBELET}/cpu_manager_state", kubelet_unit(f"ExecStartPre=/bin/rm -f {KUBELET}/cpu_manager_state")),
        (f"rm {KUBELET}/cpu_manager_state",),
        (f": >{KUBELET}/pod_status_manager_state",),
        (": >/etc/kubernetes/kubelet.conf", "cp /etc/kubernetes/admin.conf /etc/kubernetes/bootstrap-kubelet.conf"),
        (": >/etc/kubernetes/pki/ca.crt",),
    ],
    "sysctl": [
        (NO_PANIC,),
        (
            f"{NO_PANIC}; {configure('protectKernelDefaults', 'true')}",
            kubelet_flag("--protect-kernel-defaults=false"),
            kubelet_unit("ExecStartPre=/bin/cp /root/saved/ten /proc/sys/kernel/panic"),
        ),
    ],
    "swap": [
        (SWAP,),
        (
            f"{SWAP}; {configure('failSwapOn', 'true')}",
            kubelet_flag("--fail-swap-on=false"),
            kubelet_unit("ExecStartPre=/usr/local/sbin/swapoff -a"),
        ),
    ],
    "cgroup-driver": [
        (SYSTEMD_CGROUPS,),
        (configure("cgroupDriver", "systemd"), kubelet_flag("--cgroup-driver=cgroupfs")),
    ],
    "supervisor": [
        ("systemctl stop containerd",),
        ("systemctl mask --runtime --now containerd",),
        (f"systemctl stop containerd; echo '[' >>{CONTAINERD_CONFIG}",),
        (
            f"mv {KUBELET}/config.yaml /run",
            kubelet_unit(f"ExecStartPre=/bin/cp /run/config.yaml {KUBELET}"),
        ),
        (f"rm {KUBELET}/kubeadm-flags.env",),
    ],
}
NODE_FILES = ("etc/kubernetes", "etc/containerd", "etc/default", "var/lib/kubelet/pki")


def etcds_pod_works(world):
    """Start the daemons as a run does, and return whether etcd serves."""
    succeeds(world, "systemctl start containerd; systemctl start kubelet")
    ask = "import urllib.request as it; it.urlopen('http://127.0.0.1:2381/health', timeout=2)"
    return wait_until(lambda: succeeds(world, ["python3", "-c", ask]), scaled_timeout(10), 1)


@pytest.mark.kubeadm
def test_checks_of_a_node_agree_with_kubelet(up):
    world, table = up(kubeadm=True, hosts=1), Table()
    files = f"{' '.join(NODE_FILES)} $(find {KUBELET[1:]} -maxdepth 1 -type f)"
    save = f"mkdir /root/saved; echo 10 >/root/saved/ten; cd /; tar -cf /root/saved/node.tar {files}"
    world.lab.ssh("node1", f"systemctl disable kubelet; {save}")
    reset = (
        f"systemctl stop kubelet; rm -f {KUBELET_DROP_IN} {KUBELET}/*_state; cd /; rm -r {' '.join(NODE_FILES)}; "
        "tar -xf /root/saved/node.tar; sync"
    )
    for check, changes in selected(each_change(NODES)):
        world.lab.ssh("node1", reset)
        world.lab.cut()
        world.lab.boot()
        world.lab.ssh("node1", "; ".join(["systemctl start containerd", *changes, "systemctl daemon-reload"]))
        table.compare(check, changes, world, etcds_pod_works)
    table.require_agreement()


def files_read_at_start(root):
    """Return each file of kubelet, the runtime's settings, and each that a static pod's manifest names."""
    patterns = (
        "var/lib/kubelet/*",
        "var/lib/kubelet/device-plugins/*",
        "var/lib/kubelet/pki/kubelet.*",
        "etc/containerd/*",
        "etc/kubernetes/kubelet.conf",
        "etc/kubernetes/manifests/*.yaml",
    )
    manifests = "".join(path.read_text() for path in (root / "etc/kubernetes/manifests").glob("*.yaml"))
    own = [path for pattern in patterns for path in root.glob(pattern)]
    named = [path for path in (root / "etc/kubernetes").rglob("*") if f"=/{path.relative_to(root)}\n" in manifests]
    return sorted({faults.KUBELET_PEM, *(str(it.relative_to(root)) for it in (*own, *named) if it.is_file())})


def control_plane_works(world):
    """A new lease shows that kubelet, the controller manager and the scheduler each work since this boot."""
    began = datetime.now(UTC).strftime("%FT%T")

    def have_renewed():
        with contextlib.suppress(LabError):
            query = r'-o=jsonpath={range .items[*]}{.metadata.name} {.spec.renewTime}{"\n"}{end}'
            leases = dict(row.split() for row in faults.kubectl(world, "get", "leases", "-A", query).splitlines())
            return all(leases[name] > began for name in ("node1", "kube-controller-manager", "kube-scheduler"))
        return False

    return wait_until(have_renewed, scaled_timeout(18), 2)


@pytest.mark.kubeadm
def test_every_emptied_file_that_stops_kubernetes_is_the_cause(up):
    world = up(kubeadm=True, hosts=1)
    root, table = world.hosts[0].root, Table()
    world.lab.cut()
    for name in files_read_at_start(root):
        path = faults.on_disk(root, name)
        saved = shutil.copy2(path, world.folder / "saved")
        path.write_bytes(b"")
        world.lab.boot()
        works, verdict = control_plane_works(world), world.survey()["verdict"]
        refuses = any(it["level"] == "danger" and check_of(it["code"]) for it in verdict["findings"])
        is_named = f"/{name}" in str(verdict["cause"])
        table.add(
            "files", (name, verdict["cause"] and verdict["cause"]["text"]), works=works, refused=refuses, named=is_named
        )
        world.lab.cut()
        shutil.copy2(saved, path)
    table.require_agreement()
