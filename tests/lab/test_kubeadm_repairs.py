"""Expired certificates and changed addresses on kubeadm: on-call alone must lead to a working Kubernetes."""

import re
import shutil

import pytest
import yaml
from cryptography import x509

from lab.setups import kubeadm
from requorum.features.rehearsal.wreck import fingerprint

from . import host_faults as faults
from .host_faults import kubectl
from .world import MANIFESTS

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1800), pytest.mark.kubeadm]
OWN_NAME = "api.example.org"
OWN_FLAG = "    - --event-ttl=3h  # the operator's own\n"
KUBELET_LINK = "/var/lib/kubelet/pki/kubelet-client-current.pem"


def start(up, hosts, **options):
    """Start a cluster with kube-proxy and the operator's own settings, create objects, and cut the power."""
    world = up(kubeadm=True, hosts=hosts, **options)
    world.lab.ssh("node1", f"kubeadm init phase addon kube-proxy --config {kubeadm.CONFIG}")
    address = world.hosts[0].address
    world.lab.ssh(
        "node1",
        "rm /etc/kubernetes/pki/apiserver.crt /etc/kubernetes/pki/apiserver.key && kubeadm init phase certs apiserver "
        f"--kubernetes-version {world.lab.options.kubernetes} --apiserver-advertise-address {address} "
        f"--apiserver-cert-extra-sans {OWN_NAME}",
    )
    objects = faults.create_objects(world)
    world.lab.cut()
    manifest = world.hosts[0].root / MANIFESTS / "kube-apiserver.yaml"
    manifest.write_text(manifest.read_text().replace("    - --allow-privileged", f"{OWN_FLAG}    - --allow-privileged"))
    return world, objects


def files(world):
    """Return the content, owner and mode of every file that a repair may change."""
    state = {}
    for host in world.hosts:
        for directory in ("etc/kubernetes", "var/lib/kubelet/pki"):
            state |= {(host.name, directory, path): it for path, it in fingerprint(host.root / directory).items()}
        state[host.name, "flags"] = (host.root / "var/lib/kubelet/kubeadm-flags.env").read_text()
    return state


def authorities(world):
    return {key: value for key, value in files(world).items() if re.search(r"\b(ca|sa)\.(crt|key|pub)$", key[-1])}


def repair(world, *options, args=()):
    """Follow on-call, which must end well and use exactly these options."""
    before = authorities(world)
    code, screen = faults.follow_on_call(world, args)
    (world.folder / "screen").write_text(screen)
    assert code in (0, 3), f"{screen}\n{world.diagnosis()}"
    (command,) = re.findall(r"^\$ requorum recover .*", screen, re.MULTILINE)
    assert set(re.findall(r"--renew-certificates|--change-address \S+", command)) == set(options), screen
    assert authorities(world) == before
    for path in world.state.rglob("*"):
        assert not path.is_file() or not re.search(rb"PRIVATE KEY|LS0tLS1CRUdJTi", path.read_bytes()), path
    return screen


def options_for(world, moves):
    return [f"--change-address {host.name}={host.address}" for host in world.hosts if host.address in moves.values()]


def assert_settings_kept(world):
    root = world.hosts[0].root
    certificate = x509.load_pem_x509_certificate((root / "etc/kubernetes/pki/apiserver.crt").read_bytes())
    assert x509.DNSName(OWN_NAME) in certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert OWN_FLAG in (root / MANIFESTS / "kube-apiserver.yaml").read_text()
    for host in world.hosts:
        (user,) = yaml.safe_load((host.root / "etc/kubernetes/kubelet.conf").read_text())["users"]
        assert user["user"] == {"client-certificate": KUBELET_LINK, "client-key": KUBELET_LINK}
        assert (host.root / KUBELET_LINK[1:]).is_symlink()


def assert_moved(world, moves):
    """Check that neither the cluster nor a file in use has an old address."""
    old = {*moves} - {*moves.values()}
    texts = [kubectl(world, "get", "configmaps", "--all-namespaces", "-o=jsonpath={.items[*].data}")]
    for host in world.hosts:
        paths = [*host.root.glob("etc/kubernetes/*.conf"), *(host.root / MANIFESTS).iterdir()]
        texts += [path.read_text() for path in (*paths, host.root / "var/lib/kubelet/kubeadm-flags.env")]
        internal = '-o=jsonpath={.status.addresses[?(@.type=="InternalIP")].address}'
        assert kubectl(world, "get", "node", host.name, internal) == host.address
    assert old.isdisjoint(re.findall(r"\d+\.\d+\.\d+\.\d+", "\n".join(texts)))
    peers = {member["name"]: member["peerURLs"] for member in world.lab.etcdctl("member", "list")["members"]}
    assert peers == {host.name: [f"https://{host.address}:2380"] for host in world.hosts}


def clean_up(world):
    world.requorum("cleanup", world.run_name(), *world.yes, codes=(0, 3))
    assert [key for key in files(world) if "requorum" in key[-1]] == []


@pytest.mark.parametrize("hosts", [1, 3])
def test_expired_certificates(up, hosts):
    world, objects = start(up, hosts)
    faults.expire_certificates(world)
    world.lab.boot()
    repair(world, "--renew-certificates")
    faults.assert_kubernetes_works(world, objects)
    assert_settings_kept(world)
    clean_up(world)


@pytest.mark.parametrize(("hosts", "moved"), [(1, ()), (3, ()), (3, ("node1",))], ids=["one", "all", "one-of-three"])
def test_changed_address(up, hosts, moved):
    world, objects = start(up, hosts)
    moves = faults.change_addresses(world, *moved)
    world.lab.boot()
    if moved:
        world.wait(lambda: sum(world.lab.healthy().values()) == 2, "the other members serve", seconds=150)
    repair(world, *options_for(world, moves))
    faults.assert_kubernetes_works(world, objects)
    assert_moved(world, moves)
    assert_settings_kept(world)
    clean_up(world)


@pytest.mark.parametrize(("hosts", "names"), [(1, ()), (3, ()), (3, ("node1",))], ids=["one", "all", "one-of-three"])
def test_both_with_a_torn_db(up, hosts, names):
    world, objects = start(up, hosts, no_python=("node2",) if names else ())
    faults.expire_certificates(world)
    moves = faults.change_addresses(world, *names)
    faults.tear_dbs(world, *names)
    world.lab.boot()
    repair(world, "--renew-certificates", *options_for(world, moves))
    faults.assert_kubernetes_works(world, objects)
    assert_moved(world, moves)
    assert_settings_kept(world)


def test_hosts_that_exchanged_their_addresses(up):
    world, objects = start(up, 3)
    first, second, _ = (host.address for host in world.hosts)
    world.lab.change_addresses({"node1": second, "node2": first})
    world.lab.boot()
    repair(world, f"--change-address node1={second}", f"--change-address node2={first}")
    faults.assert_kubernetes_works(world, objects)
    assert_moved(world, {first: second, second: first})


def test_manifests_that_were_corrected_by_hand(up):
    world, objects = start(up, 1)
    moves = faults.change_addresses(world)
    for path in (world.hosts[0].root / MANIFESTS).iterdir():
        path.write_text(path.read_text().replace(*next(iter(moves.items()))))
    world.lab.boot()
    world.wait(lambda: "etcd" in world.programs("node1"), "etcd starts at its new address", seconds=150)
    repair(world, *options_for(world, moves))
    faults.assert_kubernetes_works(world, objects)
    assert_moved(world, moves)


def test_only_the_certificates_of_kubernetes_expired(up):
    world, objects = start(up, 1)
    faults.expire_certificates(world, etcd=False, kubelet=False)
    world.lab.boot()
    world.lab.wait_healthy(150)
    assert "etcd may be serving on node1" in repair(world, "--renew-certificates")
    faults.assert_kubernetes_works(world, objects)


@pytest.mark.parametrize("fault", ["certificates", "address"])
def test_rollback_and_resume(up, fault):
    world, objects = start(up, 1)
    if fault == "address":
        faults.change_addresses(world)
        option, step = f"--change-address=node1={world.hosts[0].address}", "change address"
    else:
        option, step = "--renew-certificates", "renew certificates"
        faults.expire_certificates(world)
    world.lab.boot()
    before, yes = files(world), world.yes
    assert "kubeadm" in world.requorum("plan", option).out
    run = world.requorum("recover", option, *yes, "-o", "json", codes=(0, 3), seconds=600).answer["run"]
    world.lab.ssh("node1", f"echo '# edited' >> {kubeadm.ADMIN}")
    report = world.requorum("rollback", run, *yes, "--discard-writes=100000", "-o", "json", codes=(0, 3)).answer
    (edit,) = report["edits"]
    assert (edit["path"], world.lab.ssh("node1", ["tail", "-n1", edit["copy"]])) == (kubeadm.ADMIN, "# edited\n")
    assert {key: value for key, value in files(world).items() if not key[-1].endswith("-edited")} == before

    child = world.start("recover", option, *yes)
    child.wait_for_step(step)
    child.kill()
    world.end(world.resume_elsewhere(world.run_name(), yes), codes=(0, 3), seconds=600)
    faults.assert_kubernetes_works(world, objects)


@pytest.mark.slow
def test_rollback_of_a_new_address_keeps_an_edit_and_can_be_undone(up):
    world, objects = start(up, 1)
    ((old, new),) = faults.change_addresses(world).items()
    world.lab.boot()
    yes, manifest = world.yes, f"/{MANIFESTS}/etcd.yaml"
    options = (f"--change-address=node1={new}", *yes, "-o", "json")
    run = world.requorum("recover", *options, codes=(0, 3), seconds=600).answer["run"]
    kubectl(world, "create", "configmap", "after-the-run")
    world.lab.ssh("node1", f"sed -i 's/--snapshot-count=.*/--snapshot-count=54321/' {manifest}")
    report = world.requorum("rollback", run, *yes, "--discard-writes=100000", "-o", "json", codes=(0, 3)).answer
    assert [(edit["path"], edit["in_place"]) for edit in report["edits"]] == [(manifest, True)]
    text = world.lab.ssh("node1", ["cat", manifest])
    assert ("--snapshot-count=54321" in text, f"{old}:2380" in text, new in text) == (True, True, False)

    world.requorum("rollback", run, "--undo", *yes, codes=(0, 3), seconds=600)
    faults.assert_kubernetes_works(world, objects)
    kubectl(world, "get", "configmap", "after-the-run")


def test_the_printed_commands_repair_an_expired_ca_and_the_workers(up):
    world = up(kubeadm=True)
    first, *workers = world.hosts
    join = world.lab.ssh("node1", "kubeadm token create --print-join-command").strip()
    for worker in workers:
        world.lab.ssh(worker.name, "kubeadm reset --force", timeout=300)
        kubectl(world, "delete", "node", worker.name)
        world.lab.ssh(worker.name, f"{join} --ignore-preflight-errors=SystemVerification", timeout=300)
    objects = faults.create_objects(world)
    world.lab.cut()
    faults.expire_certificates(world, "node1")
    faults.expire_file(first.root, "etc/kubernetes/pki/front-proxy-ca.crt", "front-proxy-ca")
    faults.expire_file(workers[0].root, faults.KUBELET_PEM, first.root / "etc/kubernetes/pki/ca")
    shutil.copy("/usr/bin/openssl", first.root / "usr/bin")  # the lab's hosts have only its libraries
    moves = faults.change_addresses(world, "node1")
    world.lab.boot()
    world.install_ssh_wrapper()
    before, hosts = files(world), ("--hosts", "node1")
    code, screen = faults.follow_on_call(world, hosts)
    assert (code, files(world)) == (4, before), screen
    world.lab.ssh("node1", re.findall("`(cp [^`]+)`", screen)[-1])

    screen = repair(world, "--renew-certificates", *options_for(world, moves), args=hosts)
    for worker in workers:
        world.lab.ssh(worker.name, re.search(r"on node2 and node3, run\s+`([^`]+)`", screen)[1])
    world.lab.ssh("node1", re.search("`(umask [^`]+)`", screen)[1].replace("NODE", "node2"))
    target = re.search(r"move\s+NODE.conf\s+to\s+(\S+)", screen)[1]
    shutil.move(first.root / "root/node2.conf", workers[0].root / target[1:])
    world.lab.ssh("node2", "systemctl restart kubelet")
    faults.assert_kubernetes_works(world, objects, ["node1"])


def test_a_changed_address_keeps_ten_year_certificates(up):
    world = up(kubeadm=True, hosts=1)
    config = world.hosts[0].root / kubeadm.CONFIG[1:]
    kind = '"kind": "ClusterConfiguration",'
    config.write_text(config.read_text().replace(kind, f'{kind} "certificateValidityPeriod": "87600h",'))
    world.lab.ssh("node1", f"kubeadm certs renew all --config {kubeadm.CONFIG}")
    objects = faults.create_objects(world)
    world.lab.cut()

    def certificates():
        paths = (
            world.hosts[0].root / f"etc/kubernetes/pki/{it}.crt" for it in ("apiserver", "etcd/server", "etcd/peer")
        )
        return [x509.load_pem_x509_certificate(path.read_bytes()) for path in paths]

    before = certificates()
    moves = faults.change_addresses(world)
    world.lab.boot()
    screen = repair(world, *options_for(world, moves))
    faults.assert_kubernetes_works(world, objects)
    for old, new in zip(before, certificates(), strict=True):
        assert (new != old, (new.not_valid_after_utc - old.not_valid_after_utc).days) == (True, 0)
        assert new.not_valid_after_utc.year - new.not_valid_before_utc.year >= 9
        assert (type(new.public_key()), new.public_key().key_size) == (
            type(old.public_key()),
            old.public_key().key_size,
        )
    assert re.search(rf"end date .* (stays|from) {before[0].not_valid_after_utc:%Y-%m-%d}", screen), screen
