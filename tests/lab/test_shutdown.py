"""Shutdown and startup on lab hosts, with a client that writes until etcd stops."""

import json
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import pytest
from ruamel.yaml import YAML

from lab.lab import ROOT
from lab.setups import ups
from requorum.etcd.mvcc import verify
from requorum.features.rehearsal.wreck import fingerprint

from . import disk_damage
from .test_kubernetes import DEPLOYMENT, WEBHOOK, assert_scales, deploy
from .test_shared_hosts import active_hosts
from .world import MANIFESTS, World, suspend, unsuspend

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(2400)]

Up = Callable[..., World]
DONE, WARNED, REFUSED, UNREACHABLE, MIDWAY = 0, 3, 4, 5, 7
UNITS, PODS = pytest.param({}, id="units"), pytest.param({"kubeadm": True}, id="static pods", marks=pytest.mark.slow)
SHUTDOWN_STEPS = [
    "lock",
    "back up",
    "stop controllers",
    "stop apiservers",
    "stop kubelets",
    "stop services",
    "settle",
    "stop etcd",
    "certify",
    "unlock",
]
STARTUP_STEPS = ["lock", "switch on", "prove return", "start services", "uncordon", "wait for workloads", "unlock"]
ALARM = """
import sys
from lab import lab, load
from requorum.features.rehearsal.gateway import Gateway
cluster = lab.Lab.load(sys.argv[1])
gateway = Gateway(cluster.endpoints["node1"], context=load.tls_context(cluster))
gateway.call("/v3/maintenance/alarm", {"action": 1, "memberID": 7, "alarm": 1})
"""


def run_confirmed(world: World, yes: Sequence[str], *args: object, codes: Sequence[int] = (DONE,)) -> dict[str, Any]:
    """Run a command with the confirmation arguments, and return its JSON report."""
    return world.requorum(*args, *yes, "-o", "json", codes=codes, seconds=400).answer


def run_per_cluster(world: World, *args: object, code: int = DONE) -> list[dict[str, Any]]:
    """Run a command, and return one JSON report per cluster."""
    stdout = world.requorum(*args, "-o", "json", codes=(code,), seconds=400).out
    return [json.loads(text + "}") for text in stdout.split("\n}")[:-1]]


def shut_down(world: World, yes: Sequence[str], *args: object) -> dict[str, Any]:
    """Shut down under load, and return the shutdown record. Check that nothing runs and that every disk matches it."""
    with world.writing(50, count=2, patience=10):
        record: dict[str, Any] = run_confirmed(world, yes, "shutdown", *args)["certificate"]
    assert {disk.last for disk in world.disks.values()} == {(record["term"], record["index"])}
    assert {verify.verify_db(str(disk.db)).revision for disk in world.disks.values()} == {record["revision"]}
    for name in world.disks:
        assert not world.programs(name)
        assert "prohibit" not in world.lab.ssh(name, "ip rule")
    return record


def reboot(world: World) -> None:
    """Cut the power to all hosts, and boot them."""
    world.lab.cut()
    world.lab.boot()


def assert_started(world: World) -> None:
    """Check that everything is running, nothing is fenced or locked, and no acknowledged write is lost."""
    world.wait_running(*world.disks)
    assert world.left_over() == []
    world.audit_writes()


def cordoned_nodes(world: World) -> list[str]:
    """Return the cordoned nodes."""
    return world.lab.kubectl("get", "nodes", "--field-selector=spec.unschedulable=true", "-o=name").split()


def config_fingerprints(world: World) -> object:
    """Return the fingerprints of the units and manifests on all hosts."""
    directories = [host.root / name for host in world.hosts for name in ("etc/systemd/system", "etc/kubernetes")]
    return [fingerprint(directory) for directory in directories if directory.is_dir()]


def power_cycle(world: World, count: int) -> None:
    """Shut down and start up ``count`` times, with and without ``--hold`` and a reboot."""
    yes, before = world.yes, config_fingerprints(world)
    for number in range(count):
        hold = number % 2 == 0
        assert shut_down(world, yes, *["--hold"] * hold)["serial"] == number + 1
        if number % 4 in (0, 3):
            reboot(world)
        for name in world.disks if hold else ():
            world.lab.ssh(name, f"systemctl start {' '.join(world.units)}")
            assert not world.programs(name)
        startup = run_confirmed(world, yes, "startup")
        assert (startup["as_certified"], startup["recovery"]) == (True, None)
    assert_started(world)
    assert config_fingerprints(world) == before


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [UNITS, *(pytest.param({"engine": name}, id=name) for name in ("docker", "podman"))]
)
def test_shutdown_and_startup_with_and_without_hold(up: Up, options: dict[str, Any]) -> None:
    power_cycle(up(**options), 2)


@pytest.mark.slow
@pytest.mark.parametrize("options", [UNITS, PODS])
def test_ten_shutdowns_in_a_row_need_no_recovery(up: Up, options: dict[str, Any]) -> None:
    power_cycle(up(**options), 10)


def cut_power_during(world: World, yes: Sequence[str], command: str, kind: str, follow_up: str) -> None:
    """Cut the power to all machines, including the operator's, at a step of ``kind``. Then run the command ``follow_up``."""
    if command == "startup":
        shut_down(world, yes, "--hold")
        child = world.start("startup", *yes)
        child.wait_for_step(kind)
        child.kill()
    else:
        with world.writing(50, count=2, patience=1):
            child = world.start("shutdown", "--hold", *yes)
            child.wait_for_step(kind)
            child.kill()
            world.lab.cut()
    reboot(world)
    ended = child.journal()[-1]["event"] == "finished"
    if follow_up == "startup" or ended:
        world.another_machine()
        run_confirmed(world, yes, "startup", codes=(DONE, WARNED))
    elif (
        run_confirmed(world, yes, follow_up, world.run_name(), codes=(DONE, WARNED))["schema"] == "requorum/Shutdown/v1"
    ):
        run_confirmed(world, yes, "startup")
    assert_started(world)


CUTS = [
    *(("shutdown", kind, ("resume", "rollback", "startup")[number % 3]) for number, kind in enumerate(SHUTDOWN_STEPS)),
    *(("startup", kind, ("resume", "startup")[number % 2]) for number, kind in enumerate(STARTUP_STEPS)),
]
PARTS = 8
"""The number of clusters that share the power cuts. With Kubernetes, each cut takes a minute or two."""


@pytest.mark.slow
@pytest.mark.parametrize(("command", "kind", "follow_up"), CUTS)
def test_power_cut_in_every_phase_with_systemd(world: World, command: str, kind: str, follow_up: str) -> None:
    cut_power_during(world, world.yes, command, kind, follow_up)


@pytest.mark.kubeadm
@pytest.mark.parametrize("part", range(PARTS))
def test_power_cut_in_every_phase_with_kubernetes(up: Up, part: int) -> None:
    """After each power cut, only the node that the operator had cordoned is still cordoned."""
    world = up(kubeadm=True)
    world.lab.kubectl("cordon", "node2")
    yes, extra_cuts = world.yes, [("shutdown", "cordon", "resume"), ("startup", "stop services", "startup")]
    for cut in [*extra_cuts, *CUTS][part::PARTS]:
        print(*cut, flush=True)
        cut_power_during(world, yes, *cut)
        assert cordoned_nodes(world) == ["node/node2"]


@pytest.mark.slow
def test_startup_refuses_a_clock_that_is_a_year_behind(up: Up) -> None:
    """This simulates a dead RTC battery. chrony has no time source, and never sets the kernel's clock."""
    world = up(clocks=True)
    yes, root = world.yes, world.lab.host("node2").root
    shut_down(world, yes, "--hold")
    world.lab.ssh("node2", "systemctl stop chrony; systemd-run chronyd -n -x 'driftfile /dev/null'")
    world.wait(lambda: "Leap" in world.lab.ssh("node2", "chronyc tracking", check=False), "chrony answers")
    (root / "etc/faketimerc").write_text("-365d\n")
    (library,) = root.glob("usr/lib/*/faketime/libfaketimeMT.so.1")
    wrapper = root / "usr/local/bin/python3"
    # Shift the monotonic clock too, or libfaketime makes Python's sleep fail with EINVAL.
    variables = f"DONT_FAKE_MONOTONIC=0 NO_FAKE_STAT=1 LD_PRELOAD=/{library.relative_to(root)}"
    wrapper.write_text(f'#!/bin/sh\n{variables} exec /usr/bin/python3 "$@"\n')
    wrapper.chmod(0o755)
    stderr = world.requorum("startup", *yes, codes=(REFUSED,)).err
    assert "node2: the clock has moved backward: it is 36" in stderr
    assert "chrony is not synchronized" in stderr
    assert not any(map(world.programs, world.disks))
    wrapper.unlink()
    assert "node2" in run_confirmed(world, yes, "startup")["notes"][0]
    assert_started(world)


@pytest.mark.kubeadm
def test_drain_timeout_prompts_the_operator(up: Up) -> None:
    """A stuck rollout is reported. Declining leaves etcd running, and typing the cluster's name continues."""
    world = up(kubeadm=True, hosts=1)
    yes, kubectl = world.yes, world.lab.kubectl
    deploy(world)
    kubectl("create", "pdb", "all", f"--selector=app={DEPLOYMENT}", "--min-available=9")
    kubectl("set", "image", f"deployment/{DEPLOYMENT}", "*=localhost/none")
    other = world.folder / "bin/kubectl"
    other.parent.mkdir()
    other.write_text(f'#!/bin/sh\nexec {world.lab.kubectl_argv()[0]} "$1" get namespace default -o=json\n')
    other.chmod(0o755)
    stderr = world.requorum("shutdown", *yes, "--kubeconfig", world.lab.kubeconfig, codes=(REFUSED,)).err
    assert "connects to a different cluster" in stderr, "the namespace has a different UID"
    for answer, code in (("", MIDWAY), (yes[-1], WARNED)):
        args = ("shutdown", "--drain", "--drain-timeout=8s")
        ended, screen = world.dialogue(args, (") to continue:", yes[-1]), (") to continue:", answer))
        assert (ended, "etcd" in world.programs("node1")) == (code, not answer), screen
        assert "a rollout is in progress" in screen
        assert "If you continue" in screen
    startup = run_confirmed(world, yes, "startup", "--ready-timeout=60s", codes=(DONE, WARNED))
    assert (startup["uncordoned"], cordoned_nodes(world)) == (["node1"], [])


class TestFailuresAndUnusualSetups:
    """Shutdown and startup under failures and in unusual setups."""

    pytestmark = pytest.mark.slow

    def test_startup_refuses_a_wiped_disk_and_a_lost_address(self, world: World) -> None:
        """Both are detected before anything starts. ``recover`` then takes over the fences."""
        yes = world.yes
        assert "valid only until" in world.requorum("shutdown", *yes, "--back-by", "2999-01-01", codes=(REFUSED,)).err
        shut_down(world, yes, "--hold")
        environment = world.lab.host("node1").root / "etc/etcd.env"
        text, listen = environment.read_text(), "ETCD_LISTEN_PEER_URLS=https://"
        environment.write_text(text.replace(f"{listen}10.88.", f"{listen}10.87."))
        assert "its host no longer has that address" in world.requorum("startup", *yes, codes=(REFUSED,)).err
        environment.write_text(text)
        world.lab.cut()
        disk_damage.wipe(world.disk("node2"))
        world.lab.boot()
        assert "etcd2: the WAL is missing" in world.requorum("startup", *yes, codes=(REFUSED,)).err
        assert not any(map(world.programs, world.disks))
        for left in world.recover(codes=(DONE, WARNED))["left_fenced"]:
            run_confirmed(world, yes, "member", "replace", left["member"], codes=(DONE, WARNED))
        run_confirmed(world, yes, "startup")
        assert_started(world)

    def test_shared_hosts_are_safe_only_after_both_clusters_stop(self, up: Up) -> None:
        world = up(events=True)
        main, events = world.yes, ["--cluster", "events"]
        events += ["--yes", "--confirm", world.survey(*events)["verdict"]["cluster"]]
        with world.writing(50, count=2):
            pass
        for yes in (main, events):
            refused = world.requorum("shutdown", "--poweroff", *yes, codes=(REFUSED,))
            assert "node3 and may still be running" in refused.err
        (world.lab.host("node1").root / "etc/default/requorum").write_text(f"CLUSTER={main[-1]}\n")
        assert "would not shut down every cluster" in world.requorum("check", codes=(WARNED,)).out
        assert run_confirmed(world, main, "shutdown", "--hold", codes=(WARNED,))["safe"] == []
        assert run_confirmed(world, events, "shutdown", "--hold")["safe"] == [*world.disks]
        assert run_confirmed(world, main, "shutdown", "--poweroff")["off"] == [*world.disks]
        reboot(world)
        assert run_confirmed(world, events, "startup")["as_certified"]
        assert not active_hosts(world, "kube-apiserver"), "the API server must wait for the main cluster"
        assert run_confirmed(world, main, "startup")["as_certified"]
        assert_started(world)

    def test_cluster_all_stops_and_starts_both_clusters(self, up: Up) -> None:
        """A refusal for one cluster leaves both unchanged. With ``--within``, the other cluster is still stopped."""
        world = up(events=True, control_host=True)
        names = world.requorum("shutdown", "--cluster=all", "--dry-run", "-o", "name").out.split()
        both, main = (["--cluster=all", "--yes", "--confirm", ",".join(confirmed)] for confirmed in (names, names[:1]))
        with world.writing(50, count=2):
            pass
        assert "--confirm " + names[1] in world.requorum("shutdown", *main, codes=(REFUSED,)).err
        (hurried,) = run_per_cluster(world, "shutdown", *main, "--within=10m", code=WARNED)
        assert (hurried["safe"], active_hosts(world, "etcd"), active_hosts(world, "etcd-events")) == (
            [],
            [],
            [*world.disks],
        )
        run_per_cluster(world, "startup", *both)
        first, last = run_per_cluster(world, "shutdown", *both, "--hold", "--poweroff", "--within=10m")
        assert (first["safe"], first["off"], last["off"][1:]) == ([], [], [*world.disks])
        assert not first["certificate"]["doubts"] + last["certificate"]["doubts"]
        world.lab.cut(*(host.name for host in world.lab.machines))
        world.lab.boot()
        directory, away = world.disk("node1").data_dir / "member", world.lab.host("node1").root / "away"
        directory.rename(away)
        assert "etcd1: the WAL is missing" in world.requorum("startup", *both, codes=(REFUSED,)).err
        assert not active_hosts(world, "etcd-events"), "all clusters must be checked before any starts"
        away.rename(directory)
        startup = run_per_cluster(world, "startup", *both)
        assert [(report["cluster"], report["as_certified"]) for report in startup] == [
            (name, True) for name in names[::-1]
        ]
        assert (active_hosts(world, "etcd-events"), cordoned_nodes(world)) == ([*world.disks], [])
        assert_started(world)

    def test_shutdown_and_rollback_can_skip_an_unreachable_host(self, world: World) -> None:
        """The skipped host is started later, once it is reachable."""
        yes = world.yes
        with world.writing(50, count=2, patience=1):
            child = world.start("shutdown", "--hold", *yes)
            child.wait_for_step("settle")
            suspend(child)
            world.lab.block("node3")
            unsuspend(child)
            assert "--without node3" in world.end(child, codes=(MIDWAY,)).err
        run = world.run_name()
        assert run_confirmed(world, yes, "resume", run, "--without", "node3", codes=(WARNED,))["safe"] == [
            "node1",
            "node2",
        ]
        run_confirmed(world, yes, "rollback", run, "--without", "node3", codes=(WARNED,))
        world.wait_running("node1", "node2")
        world.lab.unblock("node3")
        world.lab.cut("node3")
        world.requorum("startup", *yes, codes=(UNREACHABLE,))
        world.lab.boot()
        run_confirmed(world, yes, "startup")
        assert_started(world)

    def test_deadline_stops_etcd_despite_a_dead_host_and_a_stuck_service(self, world: World) -> None:
        yes = world.yes
        with world.writing(50, count=2):
            pass
        directory = "/run/systemd/system/kube-scheduler.service.d"
        slow = "[Service]\\nExecStop=sleep 999\\nTimeoutStopSec=999\\n"
        world.lab.ssh("node2", f"mkdir -p {directory}; printf '{slow}' >{directory}/slow.conf; systemctl daemon-reload")
        world.lab.cut("node3")
        report = run_confirmed(world, yes, "shutdown", "--within", "70s", "--hold", codes=(MIDWAY,))
        assert ([part["host"] for part in report["left"]], report["safe"]) == (["node2"], ["node1"])
        assert "etcd" not in world.programs("node1") | world.programs("node2")
        reboot(world)
        assert not world.programs("node1")
        run_confirmed(world, yes, "startup")
        assert_started(world)

    def test_hosts_are_powered_off_in_order_and_woken(self, up: Up) -> None:
        """The order is workers, control plane, etcd. One etcd host has no Python."""
        world = up(hosts=5, no_python=("node2",))
        inventory = YAML().load(world.inventory)
        groups = inventory["all"]["children"]
        del groups["kube_control_plane"]["hosts"]["node5"]
        for member in world.lab.etcdctl("member", "list")["members"]:
            if (name := member["name"].replace("etcd", "node")) in ("node4", "node5"):
                del groups["etcd"]["hosts"][name]
                world.lab.ssh(name, "systemctl disable --now etcd")
                remove = partial(
                    world.lab.etcdctl, "member", "remove", f"{member['ID']:x}", hosts=["node1"], check=False
                )
                world.wait(remove, "the member is removed", seconds=60)
        YAML().dump(inventory, world.inventory)
        yes = world.yes
        directory = "/var/lib/kubelet/pki"
        world.lab.ssh(
            "node5", f"mkdir -p {directory}; cp /etc/ssl/etcd/ssl/ca.pem {directory}/kubelet-client-current.pem"
        )
        stderr = world.requorum("shutdown", *yes, "--back-by=2999-01-01", codes=(REFUSED,)).err
        assert f"node5: certificate {directory}" in stderr
        report = run_confirmed(world, yes, "shutdown", "--poweroff", "--hold")
        assert report["off"] == ["node5", "node4", "node1", "node2", "node3"]
        world.wait(lambda: not any(host.pid for host in world.hosts), "all hosts are off", seconds=60)
        world.lab.cut()
        child = world.start("startup", *yes, "--wake", "touch wake-{host}")
        world.wait(lambda: len([*world.folder.glob("wake-node?")]) == 5, "all are woken", seconds=60)
        world.lab.boot()
        world.end(child)
        world.wait_running("node1", "node2", "node3")
        assert world.left_over() == []

    @pytest.mark.kubeadm
    def test_startup_restores_cordons_and_pods_after_a_drain(self, up: Up) -> None:
        """This also covers a broken kubeconfig and a drain that a disruption budget blocks."""
        world = up(kubeadm=True)
        yes, kubectl = world.yes, world.lab.kubectl
        deploy(world)
        kubectl("cordon", "node2")
        kubectl("create", "-f", "-", stdin_json=WEBHOOK)
        (world.folder / "bin").mkdir()
        (world.folder / "bin/kubectl").symlink_to(world.lab.kubectl_argv()[0])
        (world.folder / "bad.conf").write_text(world.lab.kubeconfig.read_text().replace(":6443", ":1"))
        refused = world.requorum("shutdown", *yes, "--kubeconfig=bad.conf", codes=(REFUSED,))
        assert "cannot query Kubernetes" in refused.err
        kubectl("create", "pdb", "all", f"--selector=app={DEPLOYMENT}", "--min-available=2")
        args = ("--drain", "--drain-timeout=8s", "--kubeconfig", world.lab.kubeconfig)
        assert "disruption budget" in world.requorum("shutdown", *yes, *args, codes=(MIDWAY,)).err
        kubectl("delete", "pdb", "all")
        for verb in ("uncordon", "cordon"):  # the operator now owns this cordon
            kubectl(verb, "node3")
        record = shut_down(world, yes, "--drain", "--hold")
        assert (record["cordoned"], record["cordoned_before"]) == (["node1"], ["node2", "node3"])
        reboot(world)
        startup = run_confirmed(world, yes, "startup")
        assert "3 of 3 nodes are Ready" in startup["notes"]
        assert "validatingwebhookconfiguration guard" in startup["notes"][-1]
        assert cordoned_nodes(world) == ["node/node2", "node/node3"]
        assert_scales(world, 2)
        assert_started(world)
        world.lab.cut("node3")
        startup = run_confirmed(world, yes, "startup", "--powered-off=node3", "--ready-timeout=15s", codes=(WARNED,))
        assert any("node node3 has not come back" in warning for warning in startup["warnings"])

    @pytest.mark.kubeadm
    def test_maintain_ends_a_restart_loop_caused_by_an_alarm(self, up: Up) -> None:
        """With the liveness probe of an older kubeadm, kubelet kills etcd while an alarm is active."""
        world = up(kubeadm=True, hosts=1)
        yes, path = world.yes, world.lab.host("node1").root / MANIFESTS / "etcd.yaml"
        pod = YAML().load(path)
        (container,) = pod["spec"]["containers"]
        container["livenessProbe"] |= {"failureThreshold": 4, "initialDelaySeconds": 0, "periodSeconds": 2}
        container["livenessProbe"]["httpGet"]["path"] = "/health"
        before = world.lab.ssh("node1", "pgrep -x etcd")
        YAML().dump(pod, path.with_name(".new"))
        path.with_name(".new").rename(path)
        world.wait(
            lambda: world.lab.ssh("node1", "pgrep -x etcd", check=False) not in ("", before), "a new pod", seconds=120
        )
        world.lab.wait_healthy()
        world.lab.operator([sys.executable, "-c", ALARM, world.lab.name], check=True, cwd=ROOT)
        world.wait(lambda: "etcd" not in world.programs("node1"), "kubelet kills etcd", seconds=120)
        report = run_confirmed(world, yes, "maintain", codes=(WARNED,))
        assert (report["alarms"], report["alarms_left"]) == (["NOSPACE"], [])
        assert "exclude=NOSPACE" in report["warnings"][0]
        assert "clusterroles" in [usage["kind"] for usage in report["usage"]]
        world.wait_running("node1")

    @pytest.mark.parametrize("daemon", ["nut", "apcupsd"])
    def test_ups_hook_shuts_down_and_restarts_the_cluster(self, up: Up, daemon: str) -> None:
        """The hook is installed on one node as documented. A short outage does nothing, and a low battery powers off."""
        world = up(ups=daemon, events=daemon == "nut")
        names = world.requorum("shutdown", "--cluster=all", "--dry-run", "-o", "name").out.split()
        ups.install(world.lab, "node1", ",".join(names))
        marker = world.lab.host("node1").root / "var/lib/requorum/ups-shutdown"

        def logged(text: str) -> bool:
            return text in world.lab.ssh(
                "node1", "journalctl -o cat -u nut-monitor -u requorum-startup; journalctl -t requorum"
            )

        with world.writing(50, count=2, patience=1):
            if daemon == "nut":
                ups.enable_handover(world.lab, "node1")
                ups.start_nut(world.lab, "node1")
                for status, message in (("OB", "on battery"), ("OL", "on line power")):
                    ups.set_status(world.lab, "node1", status)
                    world.wait(partial(logged, message), message)
                assert not marker.exists()
                ups.set_status(world.lab, "node1", "OB LB")
            else:
                world.lab.ssh("node1", f"ln -s {ups.HOOK} /etc/apcupsd/doshutdown")
                world.lab.ssh("node1", "systemd-run /etc/apcupsd/apccontrol doshutdown")
            world.wait(lambda: not any(host.pid for host in world.hosts), "all hosts are off", seconds=150)
        assert len({disk.last for disk in world.disks.values()}) == 1
        if daemon == "nut":
            ups.set_status(world.lab, "node1", "OL")
        reboot(world)
        world.wait(lambda: not marker.exists(), "the startup has run", seconds=120)
        for message in ("node1 (this machine)", "every db is intact", "matches the shutdown record"):
            assert logged(message), message
        in_service = world.lab.ssh("node1", "journalctl -q -t requorum _SYSTEMD_UNIT=requorum-ups.service")
        assert bool(in_service) == (daemon == "nut")
        assert_started(world)
