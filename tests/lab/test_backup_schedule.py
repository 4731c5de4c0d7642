"""Backups taken by real systemd timers, on a bastion and on the nodes."""

import contextlib
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from datetime import UTC, datetime

import pytest

from lab.machines import certificates, network, rootfs
from lab.options import subnet_prefix
from lab.servers import minio
from lab.setups import ups
from tests.cli.secured import MARK
from tests.features.backups.recovery_site import new_key
from tests.features.backups.signing import new_signer

from . import disk_damage
from .test_authentication import enable_auth
from .test_kubernetes import config_map_revisions, create_config_maps
from .world import UNITS

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1800)]

SERVICE, TIMER = "requorum-backup-lab.service", "requorum-backup-lab.timer"


def configure(world, **settings):
    text = json.dumps({"requorum_backups": {"name": "lab", "every": "1m", **settings}})
    (world.lab.inventory / "group_vars/all/backups.yml").write_text(text)


def install_on_nodes(world, *names):
    """Install requorum alone: the nodes get no inventory and no ssh key."""
    for name in (name for name in names if not (world.lab.host(name).root / "opt/requorum").exists()):
        ups.install_program(world.lab, name, "/usr/local/bin/requorum")


def install_unless_copied(world):
    """Leave the nodes without requorum, unless their Python cannot run a copy of this one."""
    if not sys.version.startswith(f"{rootfs.PYTHON}."):
        install_on_nodes(world, *(host.name for host in world.hosts))


def schedule(world, *args):
    return world.requorum("-vv", "backup", "schedule", *args, "-o", "json", codes=(0, 3), seconds=600).answer


def column(report, field):
    return [timer[field] for timer in report["timers"]]


def problems(report):
    """Return the warning codes, except those caused by unencrypted backups and slow runs."""
    return [
        reason["code"] for reason in report["warning_reasons"] if reason["code"] not in ("run-warned", "run-unfinished")
    ]


def verified(store):
    return {path.parent.name for path in store.glob("*/manifest.json") if any(path.parent.glob("verified-*"))}


def wait_for_backup(world, store):
    known = verified(store)
    world.wait(lambda: verified(store) - known, "a timer takes a backup", seconds=300)


def exposure(world, host):
    """Check the units with systemd, and return the service's exposure on a scale up to 10."""
    assert world.lab.ssh(host, f"sudo systemd-analyze verify {SERVICE} {TIMER} 2>&1 | grep requorum || :") == ""
    return float(re.search(r"level for \S+ ([\d.]+)", world.lab.ssh(host, f"systemd-analyze security {SERVICE}"))[1])


@contextlib.contextmanager
def s3_store(world, monkeypatch, **settings):
    """Run MinIO in the lab's network. Yield the directory of the cluster's backups, and a file with the keys."""
    address, directory = f"{subnet_prefix(world.lab.name)}.1", world.folder / "s3"
    certificates.generate(directory / "pki", {"s3": [address]})
    shutil.copy(directory / "pki/member-s3.pem", directory / "pki/public.crt")
    shutil.copy(directory / "pki/member-s3-key.pem", directory / "pki/private.key")
    (directory / "data/backups").mkdir(parents=True)
    keys = {"AWS_ACCESS_KEY_ID": minio.ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": minio.SECRET_KEY}
    keys |= {"AWS_EC2_METADATA_DISABLED": "true", "NO_PROXY": address, "no_proxy": address}
    for name, value in keys.items():
        monkeypatch.setenv(name, value)
    (directory / "keys").write_text("".join(f"export {name}='{value}'\r\n" for name, value in keys.items()))
    store = {"url": "s3://backups", "endpoint": f"https://{address}:9000", "ca_file": f"{directory}/pki/ca.pem"}
    configure(world, stores=[store], **{"keep": {"last": 20}, **settings})
    env = dict.fromkeys(("MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"), "off")
    env |= {"MINIO_ROOT_USER": minio.ACCESS_KEY, "MINIO_ROOT_PASSWORD": minio.SECRET_KEY, "MINIO_CI_CD": "on"}
    argv = [minio.server_program(), "server", f"--address={address}:9000", "--certs-dir=pki", "data"]
    with subprocess.Popen(
        network.enter(world.lab.name, argv), cwd=directory, env={**env, "HOME": str(directory)}
    ) as server:
        try:
            world.wait((directory / "data/.minio.sys/config/iam").exists, "MinIO has started", seconds=120)
            yield directory / "data/backups/lab", directory / "keys"
        finally:
            server.kill()


def test_operator_without_root_schedules_backups_on_a_bastion(up):
    world = up(hosts=1, jump=True, events=True)
    lab, root = world.lab, world.lab.host("jump").root
    ups.install_program(lab, "jump", "/usr/local/bin/requorum")
    home, directory = root / "home/admin", '/home/admin/50%h "$HOME" ü'
    inventory = root / directory[1:] / "requorum.yaml"
    inventory.parent.mkdir()
    inventory.write_text(
        "schema: requorum/Inventory/v1\ncluster: lab\nclusters: {events: {unit: etcd-events.service}}\n"
        f"hosts: {{node1: {{address: {lab.host('node1').address}}}}}\n"
        "backups: {every: 1m, stores: [/var/tmp/store, '/etc/my 100% store'], heartbeat: [touch, beat]}\n"
    )
    shutil.copy(lab.directory / "known_hosts", home / ".ssh")
    shutil.copy(lab.directory / "keys/id", home / "key")
    lab.ssh("jump", "sudo chown -R admin: /home/admin")

    def run(flags=""):
        command = f"cd {shlex.quote(directory)}; requorum backup schedule -o json {flags} || [ $? = 3 ]"
        return json.loads(lab.ssh("jump", command, timeout=600))

    assert column(run("--dry-run"), "change") == ["installed"]
    assert problems(run("--show")) == ["not-scheduled"]
    assert problems(run()) == ["run-failed"]
    (home / "key").rename(home / ".ssh/id_ed25519")
    report = run()
    assert not problems(report), report["warnings"]
    assert (column(report, "change"), column(report, "user")) == (["none"], ["admin"])
    assert verified(root / "etc/my 100% store/lab-events"), report["warnings"]
    assert (inventory.parent / "beat").exists()
    assert exposure(world, "jump") < 4
    wait_for_backup(world, root / "var/tmp/store/lab")

    inventory.write_text(re.sub(r"\b1m\b", "1d", inventory.read_text()))
    assert problems(run("--show")) == ["settings-changed"]
    lab.ssh("jump", f"sudo systemctl disable {TIMER}")
    assert problems(run("--show")) == ["timer-inactive"]
    shutil.copy(inventory, home)
    assert lab.ssh("jump", "requorum backup schedule; echo $?").strip() == "4"
    assert [column(run("--remove"), "change") for _ in range(2)] == [["removed"], ["none"]]
    assert [*(root / "etc").rglob("requorum-backup*")] == []
    assert verified(root / "var/tmp/store/lab")


def test_two_nodes_cover_for_each_other(world, monkeypatch):
    login = enable_auth(world)
    install_on_nodes(world, "node1", "node2")
    install_unless_copied(world)
    with s3_store(world, monkeypatch) as (store, keys):
        assert problems(schedule(world, "--on", "all", "--dry-run")) == ["credentials-not-saved"]
        (no_keys := world.folder / "no-keys").write_text("AWS_EC2_METADATA_DISABLED=true\n")
        world.fails("store-failed", "backup", "schedule", "--on", "all", "--env-file", no_keys, code=1)
        assert "--env-file" in world.children[-1].err.read_text()
        assert not any((host.root / UNITS / TIMER).exists() for host in world.hosts)
        assert world.lab.ssh("node3", "ls /opt /run /run/systemd/system | grep requorum- || :") == ""
        report = schedule(world, "--on", "node1,node2", "--env-file", keys, *login)
        assert not problems(report), report["warnings"]
        assert verified(store), report["warnings"]
        assert len({*column(report, "calendar")}) == 2
        public = json.dumps(report) + world.children[-1].err.read_text()
        public += world.lab.ssh("node1", f"systemctl show {SERVICE}; journalctl")
        assert not [secret for secret in (MARK, minio.SECRET_KEY) if secret in public]
        assert world.lab.ssh("node1", "stat -c %U:%a /etc/requorum-backup/lab/environment") == "root:600\n"
        assert column(schedule(world, "--on", "node2"), "change") == ["none"]  # keeps the credentials

        world.lab.cut("node1")
        wait_for_backup(world, store)
        report = schedule(world, "--show", "--on", "all")
        assert column(report, "state") == ["unknown", "active", "absent"]
        assert "settings-changed" not in problems(report)
        world.lab.boot()
        world.lab.cut("node2")
        wait_for_backup(world, store)


def test_missed_run_catches_up_and_retries_until_etcd_starts(up):
    world = up(hosts=1)
    root = world.lab.host("node1").root
    configure(world, stores=["node1:/srv/store"], every="1d")
    install_on_nodes(world, "node1")
    assert schedule(world, "--on", "all")["warnings"] == []
    world.lab.cut()
    world.lab.boot()
    assert column(schedule(world, "--show", "--on", "all"), "outcome") == ["succeeded"]
    world.lab.cut()
    shutil.rmtree(root / "srv/store")
    stamp = root / f"var/lib/systemd/timers/stamp-{TIMER}"
    os.utime(stamp, (stamp.stat().st_mtime - 86400,) * 2)
    world.no_autostart()
    world.lab.boot()
    state = f"systemctl show -p SubState {SERVICE}"
    world.wait(lambda: "auto-restart" in world.lab.ssh("node1", state), "the missed run fails", seconds=120)
    assert problems(schedule(world, "--show", "--on", "all")) == ["run-failed"]
    assert problems(schedule(world, "--on", "all")) == ["store-test-warned", "run-failed"]  # its backups are gone
    assert "`requorum survey`" in world.lab.ssh("node1", f"journalctl -u {SERVICE}")  # not with the node's inventory
    world.lab.ssh("node1", "systemctl start etcd")
    wait_for_backup(world, root / "srv/store/lab")


@pytest.mark.parametrize("engine", ["", "podman", "docker"], ids=["unit", "podman", "docker"])
def test_hardened_service_test_restores_on_a_node(up, engine):
    world = up(hosts=1, engine=engine)
    root = world.lab.host("node1").root
    configure(world, stores=["node1:/srv/store"], every="1d", at="03:30")
    install_unless_copied(world)
    (drop_in := root / UNITS / f"{SERVICE}.d/limit.conf").parent.mkdir()
    (root / "srv/store").mkdir()
    drop_in.write_text("[Service]\nInaccessiblePaths=-/srv/store\n")
    world.fails("store-failed", "backup", "schedule", "--on", "node1", code=1)
    shutil.rmtree(drop_in.parent)
    report = schedule(world, "--on", "node1")
    assert report["timers"][0]["message"].startswith("Created backup")
    assert "03:30:00 UTC" in world.lab.ssh("node1", f"systemctl show -p TimersCalendar {TIMER}")
    assert column(schedule(world, "--on", "node1"), "change") == ["none"]
    assert report["warnings"] == []
    assert column(report, "outcome") == ["succeeded"]
    assert verified(root / "srv/store/lab")
    assert exposure(world, "node1") < 7
    world.requorum("backup", "schedule", "--remove", "--on", "all")
    assert [*(root / "etc").rglob("requorum-backup*"), *(root / "opt").glob("requorum-*")] == []


def test_a_node_that_cannot_run_the_copy_is_told_why(up):
    world = up(hosts=1, no_python=("node1",))
    configure(world, stores=["node1:/srv/store"])
    world.fails("failed", "backup", "schedule", "--on", "all", code=1)
    assert "which the node lacks" in world.children[-1].err.read_text()


@pytest.mark.kubeadm
def test_scheduled_backup_restores_kubernetes_after_every_disk_is_wiped(up, monkeypatch):
    world = up(kubeadm=True)
    install_on_nodes(world, "node1", "node2")
    with s3_store(world, monkeypatch) as (store, keys):
        report = schedule(world, "--on", "node1,node2", "--env-file", keys)
        assert not problems(report), report["warnings"]
        assert verified(store), report["warnings"]
        created = create_config_maps(world, "node1", "kept")
        after = world.lab.ssh("node1", "date -u +%Y%m%dT%H%M%SZ~").strip()
        world.wait(lambda: max(verified(store)) > after, "a timer backs up the objects", seconds=300)

        world.lab.cut()
        for disk in world.disks.values():
            disk_damage.wipe(disk)
        world.lab.boot()
        world.wait(lambda: world.lab.healthy()["node1"], "an empty cluster starts", seconds=180)
        world.lab.ssh("node1", f"systemctl start {SERVICE}", check=False, timeout=300)  # must not become `latest`
        world.requorum("restore", "latest", *world.yes, codes=(0, 3), seconds=900)
        world.lab.wait_api()
        assert created.items() <= config_map_revisions(world, "node3").items()
        wait_for_backup(world, store)


def archive_settings(world):
    """Return the settings for a WAL archive, and the options that decrypt it."""
    encrypt, decrypt = new_key(world.folder / "key")
    return {"every": "1d", "recipients": [encrypt[1]], "archive": {"every": "2s"}}, decrypt


def wait_for_shipment(world, *args):
    now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"

    def has_shipped():
        archive = world.requorum("backup", "list", "-o", "json", *args, codes=(0, 3)).answer["archive"]
        return archive and archive["periods"][-1]["until"] > now

    world.wait(has_shipped, "the archiver ships", seconds=180)


def lose_every_disk(world):
    world.lab.cut()
    for disk in world.disks.values():
        disk_damage.wipe(disk)
    world.no_autostart()
    world.lab.boot()


def test_the_nodes_archive_their_wals(world, monkeypatch):
    install_unless_copied(world)
    settings, decrypt = archive_settings(world)
    with s3_store(world, monkeypatch, **settings, **new_signer(world.folder / "signing")) as (_, keys):
        report = schedule(world, "--on", "node1,node2", "--env-file", keys)
        assert (problems(report), column(report, "archiver")) == ([], ["active", "active"]), report["warnings"]
        with world.writing(200):
            pass
        wait_for_shipment(world)
        lose_every_disk(world)
        world.recover(*decrypt, codes=(3,))
        world.audit_writes()
        wait_for_shipment(world)
        world.wait(lambda: not problems(schedule(world, "--show", "--on", "node1,node2")), "no lag", seconds=180)
        schedule(world, "--remove", "--on", "all")
        assert not [unit for host in world.hosts for unit in (host.root / UNITS).rglob("requorum-archive*")]


def test_hosts_without_python_are_archived_with_authentication(up):
    world = up(no_python=("node1", "node2", "node3"))
    settings, decrypt = archive_settings(world)
    configure(world, stores=[str(world.folder / "store")], **settings)
    world.requorum("backup", "archive")
    with world.writing(100):
        pass
    login = enable_auth(world)
    assert world.requorum("backup", "archive", *login, "-o", "json").answer["stores"][0]["entries"] > 100
    lose_every_disk(world)
    report = world.requorum(
        "restore", "latest", *decrypt, *login, *world.yes, "-o", "json", codes=(0, 3), seconds=600
    ).answer
    assert report["restore"]["at"]["revision"] > 100
    assert "restart-clients" in [reason["code"] for reason in report["warning_reasons"]]
