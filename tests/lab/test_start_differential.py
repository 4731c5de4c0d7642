"""A start check agrees with the real program: each drawn host is surveyed, and then started under its own unit.

``REQUORUM_SEED=N`` draws other hosts. The table of each test is printed with ``-s``.
"""

import contextlib
import os
import shutil
from collections import Counter
from datetime import UTC, datetime, timedelta
from random import Random

import pytest

from lab import certificates
from lab.kubespray import CERTIFICATES
from lab.programs import LabError
from requorum.runtime.polling import wait_until
from requorum.verdict.start_checks import check_of
from tests.limits import scaled_timeout

from . import host_faults as faults

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(5400)]
SEED = int(os.environ.get("REQUORUM_SEED") or 0)
CA, CERT, KEY = (f"{CERTIFICATES}/{name}.pem" for name in ("ca", "member-node1", "member-node1-key"))
DROP_IN = "/etc/systemd/system/etcd.service.d/drawn.conf"
PLAIN_CLIENTS = "sed -i '/CLIENT_URLS\\|ENDPOINTS/s/https/http/g' /etc/etcd.env"
OTHER_ADDRESS = "192.0.2.7"


def setting(name, value):
    return f"echo ETCD_{name}={value} >>/etc/etcd.env"


def unit(*lines):
    return " && ".join(f"echo '{line}' >>{DROP_IN}" for line in lines)


def listen_at(place):
    return setting("LISTEN_METRICS_URLS", f"http://{place}")


def hold(port):
    return f"systemd-run --unit=holder --service-type=notify /usr/sbin/sshd -D -p {port}"


HOSTS = {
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
    f"systemctl stop etcd holder; systemctl reset-failed; ip address delete {OTHER_ADDRESS}/32 dev lo; "
    f"rm -rf /var/lib/etcd {CERTIFICATES}; cp -a /root/saved/ssl {CERTIFICATES}; cp -a /root/saved/etcd /var/lib; "
    f"cp /root/saved/etcd.env /etc; printf '[Service]\\nRestart=no\\nTimeoutStartSec=60\\n' >{DROP_IN}"
)


def draws(rng):
    """Yield each change alone and with each further one, and then pairs from different checks."""
    hosts = [
        (check, (first, *more))
        for check, changes in HOSTS.items()
        for first, *further in changes
        for more in ((), *((it,) for it in further))
    ]
    yield from hosts
    for _ in range(6):
        (check, first), (other, second) = rng.sample(hosts, 2)
        if check != other and "certificate-dates" not in (check, other):
            yield check, (*first, *second)


def etcd_works(world):
    """Return whether the unit starts, and a client with the original certificates is served."""
    tls = "--cacert=ca.pem --cert=admin-node1.pem --key=admin-node1-key.pem"
    ask = "etcdctl --command-timeout=3s endpoint health --endpoints"
    clients = f"cd /root/saved/ssl && {{ {ask} https://127.0.0.1:2379 {tls} || {ask} http://127.0.0.1:2379; }}"
    with contextlib.suppress(LabError):
        world.lab.ssh("node1", f"systemctl start etcd && {clients}", timeout=scaled_timeout(90))
        return True
    return False


def report(counts):
    columns = ("drawn", "failed", "false refusals", "missed")
    print("\ncheck | " + " | ".join(columns))
    for check in dict.fromkeys(check for check, _ in counts):
        print(" | ".join([check, *(str(counts[check, column]) for column in columns)]))


def test_checks_of_a_unit_agree_with_etcd(up):
    world = up(hosts=1, user="etcd")
    root, past = world.hosts[0].root, datetime.now(UTC) - timedelta(days=2)
    for path, target in ((CERT, "root/expired.pem"), (CERT, "srv/expired.pem"), (CA, "root/expired-ca.pem")):
        (root / target).write_bytes(certificates.reissue((root / path[1:]).read_bytes(), world.lab.pki, end=past))
    save = f"mkdir -p /root/saved {os.path.dirname(DROP_IN)} && cp -a {CERTIFICATES} /var/lib/etcd /etc/etcd.env /root/saved"
    world.lab.ssh("node1", f"systemctl stop etcd && {save}")
    counts, wrong = Counter(), []
    for check, changes in draws(Random(SEED)):
        world.lab.ssh("node1", RESET)
        world.lab.ssh("node1", "; ".join([*changes, "systemctl daemon-reload"]))
        found = [
            it for it in world.survey()["verdict"]["findings"] if check_of(it["code"]) or it["code"] == "files-denied"
        ]
        works, levels = etcd_works(world), {finding["level"] for finding in found}
        outcome = "false refusals" if works and "danger" in levels else "missed" if not (works or found) else ""
        counts.update([(check, "drawn"), (check, outcome), (check, "" if works else "failed")])
        wrong += [(outcome, changes, [finding["text"] for finding in found])] if outcome else []
    report(counts)
    assert wrong == []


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

    return wait_until(have_renewed, scaled_timeout(60), 2)


@pytest.mark.kubeadm
def test_every_emptied_file_that_stops_kubernetes_is_the_cause(up):
    world = up(kubeadm=True, hosts=1)
    root, counts, wrong = world.hosts[0].root, Counter(), []
    world.lab.cut()
    for name in files_read_at_start(root):
        path = faults.on_disk(root, name)
        saved = shutil.copy2(path, world.folder / "saved")
        path.write_bytes(b"")
        world.lab.boot()
        works, verdict = control_plane_works(world), world.survey()["verdict"]
        refuses = any(it["level"] == "danger" and check_of(it["code"]) for it in verdict["findings"])
        is_named = f"/{name}" in str(verdict["cause"])
        outcome = "false refusals" if works and refuses else "missed" if not (works or is_named) else ""
        counts.update([("files", "drawn"), ("files", outcome), ("files", "" if works else "failed")])
        print(f"/{name}: {'works' if works else 'fails'} {outcome}", flush=True)
        wrong += [(outcome, name, verdict["cause"])] if outcome else []
        world.lab.cut()
        shutil.copy2(saved, path)
    report(counts)
    assert wrong == []
