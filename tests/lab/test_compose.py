"""etcd under Docker Compose, in the layouts of Milvus and APISIX, and in plain containers."""

import functools
import json
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from lab.machines import network
from lab.setups import ups, workloads
from requorum.features.rehearsal.wreck import fingerprint
from requorum.hosts.system import helper
from requorum.hosts.workload_target import DEFAULT_IMAGE
from tests.cli.process import halting_argv
from tests.cli.terminal import run_scripted

from .workloads import Site, tear_db, workload_lab

pytestmark = [pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(1800)]
FILE = "/srv/app/compose.yaml"
COMPOSE = f"docker-compose -f {FILE}"
MILVUS = {
    "container_name": "milvus-etcd",
    "image": workloads.PLAIN_IMAGE,
    "user": "0",
    "environment": ["ETCD_AUTO_COMPACTION_MODE=revision", "ETCD_SNAPSHOT_COUNT=50000"],
    "volumes": ["./volumes/etcd:/etcd"],
    "command": "etcd -advertise-client-urls=http://127.0.0.1:2379 -listen-client-urls http://0.0.0.0:2379 --data-dir /etcd",
    "ports": ["12379:2379"],
    "restart": "unless-stopped",
}
APISIX = {
    "image": workloads.SCRIPTED_IMAGE,
    "restart": "always",
    "volumes": ["etcd_data:/bitnami/etcd"],
    "environment": {
        "ETCD_ADVERTISE_CLIENT_URLS": "http://etcd:2379",
        "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
    },
    "ports": ["12379:2379"],
}


@pytest.fixture(scope="module")
def lab(etcd_dir):
    with workload_lab("compose", etcd_dir, hosts=1, engine="docker") as started:
        yield started


def site_on(lab, folder, *selection, size=1):
    host = lab.hosts[0]

    def client(member):
        argv = [Path(lab.options.etcd_dir, "etcdctl"), f"--endpoints={host.address}:{12379 + member}"]
        return ["nsenter", f"--net=/run/netns/rq-{lab.name}", *map(str, argv), "--command-timeout=3s"]

    site = Site(lab=lab, folder=folder, selection=("--hosts", "node1", *selection), client=client, size=size)
    site.install_ssh_wrapper()
    return site


def wait_serving(site):
    site.wait(
        lambda: site.lab.operator([*site.client(0), "get", "x"], capture_output=True).returncode == 0, "etcd serves"
    )


@pytest.fixture
def compose(lab, tmp_path):
    """``compose(services)`` returns a serving cluster with some writes."""
    directory = lab.hosts[0].root / "srv/app"

    def create(services, **sections):
        directory.mkdir(parents=True)
        (directory / "compose.yaml").write_text(
            json.dumps({"services": services, "volumes": {"etcd_data": {}}, **sections})
        )
        lab.ssh("node1", f"{COMPOSE} up -d", timeout=120)
        site = site_on(lab, tmp_path, "--compose", FILE, size=len(services))
        wait_serving(site)
        site.write()
        return site

    yield create
    lab.ssh(
        "node1",
        "docker ps -aq | xargs -r docker rm -f; docker volume ls -q | xargs -r docker volume rm; docker network prune -f",
        timeout=120,
    )
    shutil.rmtree(directory.parent)
    directory.parent.mkdir()


def data_dir(site, service):
    path = "srv/app/volumes/etcd" if service is MILVUS else "var/lib/docker/volumes/app_etcd_data/_data/data"
    return site.hosts[0].root / path


def containers(site):
    return sorted(site.lab.ssh("node1", "docker ps -a --format '{{.Names}}'").split())


def cut_and_tear(site, *directories):
    with site.writing():
        site.lab.cut()
    for directory in directories:
        tear_db(directory)
    site.lab.boot()


def kill_and_tear(site, *directories):
    with site.writing():
        site.lab.ssh("node1", "docker kill $(docker ps -q)")
    for directory in directories:
        tear_db(directory)


def assert_survives(site, command):
    site.lab.ssh("node1", command, timeout=120)
    wait_serving(site)
    site.write()
    site.assert_nothing_lost()


def owners(*paths):
    return [(path.stat().st_uid, path.stat().st_gid, path.stat().st_mode) for path in paths]


def test_round_trip(compose):
    """The member owns neither its volume's root nor its data dir."""
    site = compose({"etcd": APISIX})
    directory, yes = data_dir(site, APISIX), site.yes
    before = containers(site), owners(directory.parent, directory, directory / "member")
    cut_and_tear(site, directory)
    report = site.json("recover", *yes)
    assert report["predicted_lost_max"] == 0
    site.assert_nothing_lost()
    assert (containers(site), owners(directory.parent, directory, directory / "member")) == before


def test_files_that_were_copied_as_root(compose):
    site = compose({"etcd": APISIX})
    assert site.json("check", "--ready")["state"] != "critical"
    kill_and_tear(site)
    site.lab.ssh("node1", "chown -R 0:0 /var/lib/docker/volumes/app_etcd_data/_data/data/member")
    assert site.json("survey")["verdict"]["cause"]["code"] == "files-denied"
    assert site.json("recover", *site.yes)["verdict"] == "start as is"
    assert_survives(site, f"{COMPOSE} down && {COMPOSE} up -d")


def layer_of(site, name):
    return site.hosts[0].root / site.lab.ssh(
        "node1", f"docker inspect -f '{{{{.GraphDriver.Data.UpperDir}}}}' {name}"
    ).strip("/\n")


def test_data_in_the_containers_own_layer(compose):
    site = compose({"etcd": APISIX | {"volumes": []}})
    assert "deleted whenever" in site.critical()
    assert site.json("backup", "create", "--store", site.folder / "store")["verification"]["passed"]
    yes = site.yes
    kill_and_tear(site, layer_of(site, "app-etcd-1") / "bitnami/etcd/data")
    report = site.json("recover", *yes)
    assert "no-volume" in str(report)
    assert_survives(site, f"{COMPOSE} restart")
    site.json("cleanup", report["run"], *site.yes)
    assert containers(site) == ["app-etcd-1"]


def test_data_in_memory_is_backed_up(compose):
    site = compose({"etcd": MILVUS | {"volumes": [], "tmpfs": ["/etcd"]}})
    assert "deleted whenever" in site.critical()
    assert site.json("backup", "create", "--store", site.folder / "store")["verification"]["passed"]


def follow_offers(site, origin):
    """Run the command that is offered for the data, and then each that is printed."""
    refusal = site.requorum("recover", "--yes", "--confirm=x", codes=(4, 6))
    assert origin in refusal.err
    site.follow(re.search(r"`(requorum recover --snapshot [^`]+)`", " ".join(refusal.err.split()))[1])
    site.assert_nothing_lost()


def test_an_anonymous_volume_after_down(compose):
    site = compose({"etcd": MILVUS | {"volumes": ["/etcd"]}})
    site.lab.ssh("node1", f"{COMPOSE} down && {COMPOSE} create", timeout=120)
    follow_offers(site, "the unused volume")


def test_three_anonymous_volumes_are_offered_together(compose):
    cluster = ",".join(f"m{n}=http://m{n}:2380" for n in range(3))
    flags = f"--listen-peer-urls=http://0.0.0.0:2380 --initial-cluster={cluster} --initial-advertise-peer-urls"
    services = {
        f"m{n}": MILVUS
        | {
            "container_name": f"m{n}",
            "command": f"{MILVUS['command']} --name=m{n} {flags}=http://m{n}:2380",
            "volumes": ["/etcd"],
            "ports": [f"{12379 + n}:2379"],
        }
        for n in range(3)
    }
    site = compose(services)
    site.lab.ssh("node1", "docker stop m2")
    wait_serving(site)
    site.write()
    site.lab.ssh("node1", f"{COMPOSE} down && {COMPOSE} create", timeout=120)
    follow_offers(site, "the unused volume")


def test_a_search_that_fails_does_not_call_the_data_gone(compose):
    site = compose({"etcd": MILVUS | {"volumes": ["/etcd"]}})
    unplugged = "docker volume create -o type=none -o o=bind -o device=/unplugged unplugged"
    site.lab.ssh("node1", f"{COMPOSE} down && {COMPOSE} create && {unplugged}", timeout=120)
    assert site.json("survey")["verdict"]["rule_code"] == "data-moved"
    site.lab.ssh("node1", "docker volume prune -f")  # this keeps a volume that has options
    verdict = site.json("survey", "--verify")["verdict"]
    assert (verdict["rule_code"], "/unplugged" in str(verdict["findings"])) == ("leftovers-not-read", True)


def test_a_renamed_project_directory(compose):
    site = compose({"etcd": MILVUS})
    site.lab.ssh("node1", f"{COMPOSE} stop && mv /srv/app /srv/renamed")
    site.selection = ("--hosts", "node1", "--container", "milvus-etcd")
    follow_offers(site, "the host path /srv/renamed/volumes/etcd")


def test_published_ports(compose, lab):
    address = lab.hosts[0].address
    cluster = ",".join(f"m{n}=http://{address}:{22380 + n}" for n in range(3))
    flags = f"--listen-peer-urls=http://0.0.0.0:2380 --initial-cluster={cluster} --initial-advertise-peer-urls=http://{address}"
    services = {
        f"m{n}": MILVUS
        | {
            "container_name": f"m{n}",
            "command": f"{MILVUS['command']} --name=m{n} {flags}:{22380 + n}",
            "volumes": [f"./m{n}:/etcd"],
            "ports": [f"{12379 + n}:2379", f"{22380 + n}:2380"],
        }
        for n in range(3)
    }
    site = compose(services)
    yes = site.yes
    kill_and_tear(site, *(site.hosts[0].root / f"srv/app/m{n}" for n in (0, 1)))
    site.json("recover", *yes)
    assert_survives(site, f"{COMPOSE} down && {COMPOSE} up -d")


def test_an_entry_point_in_a_script_file_beside_another_cluster(compose, lab):
    script = 'IP=$(cat /proc/sys/kernel/hostname)\ncase "$1" in etcd) exec "$@" -advertise-client-urls "http://$IP:2379";; esac\n'
    command = (
        "etcd -listen-client-urls http://0.0.0.0:2379 -data-dir /etcd -initial-cluster default=http://localhost:2380"
    )
    service = {
        **MILVUS,
        "image": workloads.SCRIPTED_IMAGE,
        "entrypoint": ["bash", "/entry.sh"],
        "command": command,
        "configs": [{"source": "entry", "target": "/entry.sh"}],
    }
    other = MILVUS | {"container_name": "other", "volumes": ["./other:/etcd"], "ports": []}
    site = compose({"etcd": service, "other": other}, configs={"entry": {"content": script.replace("$", "$$")}})
    site.size, started = 1, lab.ssh("node1", "docker inspect -f '{{.State.StartedAt}}' other")
    with site.writing():
        lab.ssh("node1", "docker kill milvus-etcd")
    tear_db(data_dir(site, MILVUS))
    assert "`--container milvus-etcd` or `--container other`" in site.requorum("recover", codes=(2,)).err
    site.selection = ("--hosts", "node1", "--container", "milvus-etcd")
    site.json("recover", *site.yes)
    site.assert_nothing_lost()
    assert lab.ssh("node1", "docker inspect -f '{{.State.StartedAt}}' other") == started


def test_on_call_starts_one_helper(compose):
    site = compose({"etcd": MILVUS})
    cut_and_tear(site, data_dir(site, MILVUS))
    name, since = site.yes[-1], time.time()
    argv = [sys.executable, "-m", "requorum", "on-call", "--hosts", "node1", "--container", "milvus-etcd"]
    script = [("Recover the cluster", "y"), ("Begin the recovery", "y"), ("to continue", name)]
    code, screen = run_scripted(network.enter(site.lab.name, argv), site.env, script)
    assert code in (0, 3), screen
    created = site.lab.ssh("node1", f"docker events --since {since} --until 0s -f type=container -f event=create")
    assert len(created.splitlines()) == 1
    site.assert_nothing_lost()
    assert containers(site) == ["milvus-etcd"]


@pytest.mark.parametrize("service", [MILVUS, APISIX], ids=["milvus", "apisix"])
def test_compose_up_never_starts_etcd_during_a_run(compose, service):
    site = compose({"etcd": service})
    directory, before = data_dir(site, service), containers(site)
    cut_and_tear(site, directory)
    yes, wal = site.yes, fingerprint(directory / "member/wal")

    def interrupt(child, step):
        child.wait_for_step(step, "done")
        child.kill()
        site.lab.ssh("node1", "docker ps -q --filter label=io.requorum.member | xargs -r docker rm -f")
        if (directory / "proxy").exists():
            data = fingerprint(directory / "member")
            site.lab.ssh("node1", f"{COMPOSE} up -d --force-recreate", timeout=120)
            site.wait(
                lambda: "invalid datadir" in (log := site.lab.ssh("node1", f"{COMPOSE} logs")) or "proxy" in log,
                "etcd exits",
            )
            assert fingerprint(directory / "member") == data
        site.another_machine()

    steps = ("fence", "build source", "set aside", "move in", "start", "hand back")
    for step in steps:
        child = site.start("recover", *yes)
        child.wait_for_step("lock")
        run = site.run_name()
        interrupt(child, step)
        site.json("rollback", run, "--take-over", "--discard-writes=1", *yes)
        assert fingerprint(directory / "member/wal") == wal
        site.json("cleanup", run, *yes)
    child = site.start("recover", *yes)
    child.wait_for_step("lock")
    run = site.run_name()
    for step in steps[:-1]:
        interrupt(child, step)
        child = site.start("resume", run, "--take-over", *yes)
    site.end(child, codes=(0, 3))
    site.assert_nothing_lost()
    assert containers(site) == before


def test_three_members_with_static_addresses(compose):
    cluster = ",".join(f"m{n}=http://172.30.0.{n + 2}:2380" for n in range(3))
    flags = "--listen-peer-urls=http://{ip}:2380 --initial-advertise-peer-urls=http://{ip}:2380 --name={name}"
    services = {
        f"m{n}": MILVUS
        | {
            "container_name": f"m{n}",
            "command": f"{MILVUS['command']} --initial-cluster={cluster} {flags.format(ip=f'172.30.0.{n + 2}', name=f'm{n}')}",
            "volumes": [f"./m{n}:/etcd"],
            "ports": [f"{12379 + n}:2379"],
            "networks": {"default": {"ipv4_address": f"172.30.0.{n + 2}"}},
        }
        for n in range(3)
    }
    site = compose(services, networks={"default": {"ipam": {"config": [{"subnet": "172.30.0.0/24"}]}}})
    store = ("--store", site.folder / "store")
    site.json("backup", "create", *store)
    cut_and_tear(site, *(site.hosts[0].root / f"srv/app/m{n}" for n in (0, 1)))
    site.json("recover", *site.yes, *store)
    site.assert_nothing_lost()
    site.json("fence", *site.yes)
    site.json("fence", "--lift")
    wait_serving(site)
    site.assert_nothing_lost()
    site.restore_to_now()
    assert containers(site) == ["m0", "m1", "m2"]


def test_bad_input_changes_nothing(compose):
    site = compose({"etcd": MILVUS})
    assert "--helper-image" in site.requorum("survey", "--helper-image=localhost:1/missing", codes=(5,)).err
    site.selection = ("--hosts", "node1")
    assert "milvus-etcd" in site.requorum("survey", "--container=etcd", codes=(2,)).err
    assert "compose -f /srv/other.yaml create" in site.requorum("survey", "--compose=/srv/other.yaml", codes=(2,)).err
    assert containers(site) == ["milvus-etcd"]
    site.assert_nothing_lost()


@pytest.mark.parametrize("network", ["host", "slirp4netns -p 12379:12379"])
def test_a_podman_container(etcd_dir, tmp_path, network):
    with workload_lab("podman", etcd_dir, hosts=1, engine="podman") as lab:
        options = f"-d --name db --network {network} --user 0 -v data:/etcd {workloads.PLAIN_IMAGE}"
        lab.ssh("node1", f"podman run {options} {MILVUS['command'].replace('2379', '12379')}")
        site = site_on(lab, tmp_path, "--container", "db")
        wait_serving(site)
        with site.writing():
            lab.ssh("node1", "podman kill db")
        tear_db(lab.hosts[0].root / "var/lib/containers/storage/volumes/data/_data")
        site.json("recover", *site.yes)
        site.assert_nothing_lost()


@pytest.fixture(scope="module")
def rootless(etcd_dir):
    """A lab whose user admin has requorum and the images."""
    with workload_lab("rootless", etcd_dir, hosts=1, engine="podman") as lab:
        ups.install_program(lab, "node1", "/usr/local/bin/requorum")
        for image in (workloads.SCRIPTED_IMAGE, DEFAULT_IMAGE):
            as_admin(lab, f"sudo podman save {image} | podman load")
        yield lab


def as_admin(lab, command):
    return lab.ssh("node1", ["runuser", "-l", "admin", "-c", command], timeout=400)


@pytest.mark.parametrize("options", ["", "--userns keep-id --user 1001"], ids=["default", "keep-id"])
def test_rootless_podman(rootless, tmp_path, options):
    run = functools.partial(as_admin, rootless)
    run("podman rm -af -t 0 && podman volume rm -a")
    variables = " ".join(f"-e {name}={value}" for name, value in APISIX["environment"].items())
    run(f"podman run -d --name db {options} {variables} -p 12379:2379 -v data:/bitnami/etcd {APISIX['image']}")
    site = site_on(rootless, tmp_path)
    wait_serving(site)
    name = json.loads(run("requorum survey --container db -o json"))["verdict"]["cluster"]
    with site.writing():
        run("podman kill db")
    tear_db(site.hosts[0].root / "home/admin/.local/share/containers/storage/volumes/data/_data/data")
    run(f"requorum recover --container db --yes --confirm {name}")
    assert_survives(site, "runuser -l admin -c 'podman stop db && podman start db'")
    assert run("podman ps -a --format '{{.Names}}'").split() == ["db"]


def test_a_layer_of_the_vfs_driver(etcd_dir, tmp_path):
    with workload_lab("vfs", etcd_dir, "vfs", hosts=1, engine="docker") as lab:
        lab.ssh("node1", f"docker run -d --name db --user 0 -p 12379:2379 {workloads.PLAIN_IMAGE} {MILVUS['command']}")
        site = site_on(lab, tmp_path, "--container", "db")
        wait_serving(site)
        (directory,) = (lab.hosts[0].root / "var/lib/docker/vfs/dir").glob("*/etcd")
        kill_and_tear(site, directory)
        site.json("recover", *site.yes)
        site.assert_nothing_lost()


def test_an_engine_on_this_machine(compose):
    site = compose({"etcd": MILVUS})
    ups.install_program(site.lab, "node1", "/usr/local/bin/requorum")
    cut_and_tear(site, data_dir(site, MILVUS))

    def requorum(words):
        return site.lab.ssh("node1", f"cd /srv/app && requorum {words}", timeout=300)

    requorum("init --compose compose.yaml")
    name = json.loads(requorum("survey -o json"))["verdict"]["cluster"]
    requorum(f"recover --yes --confirm {name}")
    site.assert_nothing_lost()


def test_recovery_after_a_kill_during_the_check_of_a_fence(compose):
    """The test creates the files that such a kill leaves in the helper, because the check is too short to aim at."""
    site = compose({"etcd": MILVUS})
    kill_and_tear(site, data_dir(site, MILVUS))
    yes = site.yes
    site.requorum("fence", *yes)
    (standing_in,) = site.lab.ssh("node1", "docker ps -q --filter label=io.requorum.member").split()
    leave = f"mkdir -p {helper.STATE}/fence-test/member && touch {helper.STATE}/fence-test/proxy"
    site.lab.ssh("node1", ["docker", "exec", standing_in, "sh", "-c", leave])
    site.json("recover", *yes)
    site.assert_nothing_lost()


def test_container_that_an_orchestrator_took_during_a_run_is_not_fenced(compose):
    site = compose({"etcd": MILVUS})
    kill_and_tear(site, data_dir(site, MILVUS))
    yes = site.yes
    recover = halting_argv("KILL", "done", "lock", 1, "recover", *site.selection, *yes)
    killed = subprocess.run(network.enter(site.lab.name, recover), env=site.env, check=False, timeout=600)
    assert killed.returncode < 0
    managed = {"services": {"etcd": {**MILVUS, "labels": {"io.kubernetes.pod.uid": "1"}}}}
    (site.hosts[0].root / FILE[1:]).write_text(json.dumps(managed))
    site.lab.ssh("node1", f"{COMPOSE} up --no-start", timeout=120)
    before = fingerprint(data_dir(site, MILVUS) / "member")
    assert "an orchestrator manages" in site.fails("takeover-blocked", "resume", site.run_name(), *yes).err
    assert "an orchestrator manages" in site.fails("takeover-blocked", "fence", *yes).err
    assert fingerprint(data_dir(site, MILVUS) / "member") == before
    assert not (data_dir(site, MILVUS) / "proxy").exists()
