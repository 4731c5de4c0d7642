"""Kubernetes comes back with only the bucket, the private key and the inventory."""

import base64
import json
import re
import shlex
import shutil

import pytest
import yaml

from lab.programs import run
from lab.setups import kubeadm, kubespray
from tests.cli.process import warning_codes
from tests.features.backups.recovery_site import new_key

from .test_backup_schedule import TIMER, install_unless_copied, problems, s3_store, schedule, verified
from .test_backup_verify import CONFIG, encrypt_secrets

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(2400), pytest.mark.slow]
DIRECTORIES = f"/etc/kubernetes/pki {kubespray.CERTIFICATES}"


def listing(world):
    """Return the owner, mode and content of every certificate and key."""
    script = f"find {DIRECTORIES} -printf '%p %u %g %m\\n' -type f -exec sha256sum {{}} ';' 2>/dev/null | sort"
    outputs = {host.name: world.lab.ssh(host.name, ["sudo", "sh", "-c", script]) for host in world.lab.machines}
    return {(name, line) for name, output in outputs.items() for line in output.splitlines()}


def erase(world):
    world.lab.cut()
    for host in world.lab.machines:
        for directory in (*DIRECTORIES.split(), f"{kubespray.MAIN.data_dir}/member"):
            run(["rm", "-rf", host.root / directory[1:]])
    world.another_machine()
    world.lab.boot()


def read_secret(world, host=""):
    return base64.b64decode(
        json.loads(world.lab.kubectl("get", "secret", "kept", "-o", "json", host=host))["data"]["a"]
    )


@pytest.mark.kubeadm
@pytest.mark.parametrize("options", [{"kubeadm": True}, {"control_host": True}], ids=["kubeadm", "kubespray"])
def test_timers_and_a_restore_bring_back_kubernetes(up, monkeypatch, options):
    world = up(**options)
    install_unless_copied(world)
    encrypt_secrets(world)
    world.lab.kubectl("create", "secret", "generic", "kept", "--from-literal=a=hunter2")
    recipient, identity = new_key(world.folder / "key")
    before = listing(world)
    with s3_store(world, monkeypatch, recipients=recipient[1:], include_secrets=True, keep={"last": 1}) as (
        store,
        keys,
    ):
        uncovered = ["host-files-missing"] if world.lab.options.control_host else []
        assert problems(schedule(world, "--on", "all", "--env-file", keys)) == uncovered
        if uncovered:
            world.requorum("backup", "create", codes=(0, 3))

        backups = world.requorum("backup", "list", "-o", "json", codes=(0, 3)).answer["backups"]
        saved = {host["name"] for backup in backups if backup["restored"] for host in backup["manifest"]["hosts"]}
        assert saved == {host.name for host in world.lab.machines}
        known = verified(store)
        world.wait(lambda: verified(store) - known, "a timer takes a backup, and prunes", seconds=300)
        for host in world.hosts:
            world.lab.ssh(host.name, f"systemctl disable --now {TIMER}")
        erase(world)
        report = world.requorum(
            "restore", "latest", *identity, *world.yes, "-o", "json", codes=(0, 3), seconds=900
        ).answer
        assert "key-file-unusable" not in warning_codes(report)
        world.lab.wait_api()
        assert [read_secret(world, host) for host in world.lab.api_hosts] == [b"hunter2"] * len(world.lab.api_hosts)
        assert listing(world) == before


@pytest.mark.kubeadm
def test_a_reinstalled_host_gets_the_old_keys_on_request(up):
    world = up(kubeadm=True, hosts=1)
    encrypt_secrets(world)
    world.lab.kubectl("create", "secret", "generic", "kept", "--from-literal=a=hunter2")
    recipient, identity = new_key(world.folder / "key")
    world.requorum("backup", "create", *recipient, "--include-secrets", codes=(0, 3))
    config = (world.hosts[0].root / CONFIG[1:]).read_text()
    kubeconfigs = f"rm /etc/kubernetes/*.conf && kubeadm init phase kubeconfig all --config {kubeadm.CONFIG}"
    certs = f"rm -r /etc/kubernetes/pki && kubeadm init phase certs all --config {kubeadm.CONFIG}"
    world.lab.ssh("node1", f"{certs} && {kubeconfigs} && rm -r /var/lib/kubelet/pki", timeout=300)
    world.lab.cut()
    (world.hosts[0].root / CONFIG[1:]).write_text(config.replace("secret: a", "secret: b"))
    run(["rm", "-r", world.hosts[0].root / f"{kubespray.MAIN.data_dir[1:]}/member"])
    world.lab.boot()
    world.lab.ssh("node1", "systemctl stop kubelet; pkill -x etcd; :")  # unattended, a restore stops at any surprise
    words = ("restore", "latest", *identity, "-o", "json")
    plan = world.requorum(*words, "--dry-run").answer
    assert ("keys-differ" in warning_codes(plan), plan["key_files"]) == (True, [])
    report = world.requorum(*words, "--replace-keys", *world.yes, codes=(3,), seconds=900).answer
    (advice,) = [reason["text"] for reason in report["warning_reasons"] if reason["code"] == "kubeconfigs-outdated"]
    world.lab.wait_api()
    assert read_secret(world) == b"hunter2"

    def renewals():
        leases = json.loads(world.lab.kubectl("get", "leases", "-A", "-o", "json"))["items"]
        return {lease["spec"]["renewTime"] for lease in leases if not lease["metadata"]["name"].startswith("apiserver")}

    stale = renewals()
    for command in re.findall("`([^`]+)`", advice):
        world.lab.ssh("node1", command.replace("FILE", kubeadm.CONFIG), timeout=300)
    world.wait(lambda: not renewals() & stale, "kubelet, the controller manager and the scheduler work", seconds=240)


def test_hosts_without_python(up):
    world = up(no_python=("node1", "node2", "node3"))
    with world.writing(50):
        pass
    recipient, identity = new_key(world.folder / "key")
    options = ("--store", world.folder / "store", *identity)
    world.requorum("backup", "create", *options[:2], *recipient, "--include-secrets", "--no-verify")
    before = listing(world)
    erase(world)
    erased = listing(world)
    report = world.requorum("restore", "latest", *options, *world.yes, "-o", "json", codes=(0, 3)).answer
    world.assert_recovered(report)
    assert listing(world) == before
    world.requorum("rollback", report["run"], *world.yes, codes=(0, 3))
    assert listing(world) == erased


@pytest.mark.kubeadm
def test_a_host_with_a_new_address_follows_the_hints(up):
    """As under Kubespray, /etc/kubernetes/pki is a link to ssl."""
    world = up(kubeadm=True, hosts=1)
    old, got = world.hosts[0].address, world.folder / "got"
    new = f"{old.rpartition('.')[0]}.99"
    world.lab.ssh("node1", "cd /etc/kubernetes && mv pki ssl && ln -s ssl pki")
    world.lab.kubectl("create", "secret", "generic", "kept", "--from-literal=a=hunter2")
    recipient, identity = new_key(world.folder / "key")
    world.requorum("backup", "create", *recipient, "--include-secrets", "--no-verify", codes=(0, 3))
    world.lab.cut()
    root = world.hosts[0].root
    run(["rm", "-r", root / "etc/kubernetes/ssl", root / f"{kubespray.MAIN.data_dir[1:]}/member"])
    for path in (*(root / "etc/kubernetes/manifests").iterdir(), root / kubeadm.CONFIG[1:]):
        path.write_text(path.read_text().replace(old, new))
    world.lab.boot()
    world.lab.ssh("node1", f"ip address add {new}/32 dev lo")
    restore = ("restore", "latest", *identity, "-o", "json")
    error = world.requorum(*restore, "--dry-run", codes=(4,)).err
    assert f"is not valid for {new}" in error

    commands = re.findall("`([^`]+)`", error)
    world.requorum(*shlex.split(commands[0].replace("DIR", str(got)))[1:], codes=(0, 3))
    world.lab.ssh("node1", "mkdir -p /etc/kubernetes/ssl/etcd")
    for name in ("ca.crt", "ca.key"):
        shutil.copy(got / f"secrets/node1{kubeadm.PKI}" / name, root / "etc/kubernetes/ssl/etcd")
    for command in commands[1:]:
        world.lab.ssh("node1", command.replace("FILE", kubeadm.CONFIG))
    report = world.requorum(*restore, *world.yes, codes=(3,), seconds=900).answer
    (warning,) = [text for text in report["warnings"] if "apiserver.crt" in text]
    reissue = re.search("`([^`]+)`", warning)[1].replace("FILE", kubeadm.CONFIG)
    world.lab.ssh("node1", f"mv /etc/kubernetes/pki/apiserver.crt /etc/kubernetes/pki/apiserver.key /root && {reissue}")
    read = f"kubectl --kubeconfig {kubeadm.ADMIN} --server https://{new}:{kubeadm.API_PORT} get secret kept -o name"
    world.wait(lambda: "secret/kept" in world.lab.ssh("node1", read, check=False), "the API server answers", 300)
    assert (root / "etc/kubernetes/pki").is_symlink()


@pytest.mark.kubeadm
def test_an_encryption_configuration_inside_the_pod_is_backed_up(up):
    world = up(kubeadm=True, hosts=1)
    encrypt_secrets(world)
    root = world.hosts[0].root
    manifest, config = root / "etc/kubernetes/manifests/kube-apiserver.yaml", (root / CONFIG[1:]).read_text()
    pod = yaml.safe_load(manifest.read_text().replace(CONFIG, "/generated/config"))
    pod["spec"]["volumes"].append({"name": "generated", "emptyDir": {}})
    pod["spec"]["containers"][0]["volumeMounts"].append({"name": "generated", "mountPath": "/generated"})
    manifest.write_text(json.dumps(pod))
    volumes = "var/lib/kubelet/pods/*/volumes/*empty-dir/generated"
    world.wait(lambda: [*root.glob(volumes)], "kubelet creates the volume", 120)
    (next(root.glob(volumes)) / "config").write_text(config)
    world.lab.wait_api()
    recipient, identity = new_key(world.folder / "key")
    world.requorum("backup", "create", *recipient, "--include-secrets", "--no-verify", codes=(0, 3))
    world.requorum("backup", "get", "latest", world.folder / "got", *identity)
    assert (world.folder / "got/secrets/node1/generated/config").read_text() == config


def test_two_clusters_on_a_host_share_their_certificates(up):
    world = up(hosts=1, events=True)
    recipient, identity = new_key(world.folder / "key")
    store = ("--store", world.folder / "store")
    world.requorum("backup", "create", "--cluster=all", *store, *recipient, "--include-secrets", codes=(0, 3))
    before = listing(world)
    erase(world)
    for cluster in (("--cluster=events",), ()):
        cluster_id = world.requorum("restore", "latest", *cluster, *store, *identity, "--dry-run", "-o", "json")
        confirm = ("--yes", "--confirm", cluster_id.answer["cluster"])
        world.requorum("restore", "latest", *cluster, *store, *identity, *confirm, codes=(0, 3), seconds=400)
    assert listing(world) == before
    assert world.lab.ssh("node1", "systemctl is-active etcd etcd-events").split() == ["active", "active"]
