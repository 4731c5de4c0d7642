"""Recovery, rollback and member replacement for etcd in a podman or docker container that a unit starts."""

import json
import re
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from lab.machines import network
from lab.machines.host import Host
from lab.programs import LabError
from lab.setups import containers
from requorum.base.errors import RequorumError
from requorum.deployments.container import engines
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import container_state
from tests.limits import scaled_timeout

from .test_layouts import MIDWAY, run_recovery_cycle
from .test_member_replace import break_one_member
from .test_start_checks import dangers, run_fixes, stop_after_writes
from .test_units import BOOLEAN_VARIABLES, UNIT, etcd_variables, rewrite_unit
from .world import World, break_all_members

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]
DATA_DIR = "/etcd-data"
ENGINES = ("podman", "docker")


@pytest.mark.parametrize("engine", ENGINES)
def test_recover_and_roll_back_a_kubespray_container(up: Callable[..., World], engine: str) -> None:
    """A wrapper script starts the container, and an env file holds the settings."""
    run_recovery_cycle(up(engine=engine))


def wrapper_script(host: Host) -> Path:
    """Return the path of the wrapper script that starts the etcd container."""
    return host.root / containers.SCRIPT.lstrip("/")


def test_data_inside_a_running_container_is_saved_before_any_stop(up):
    """The script has gained a volume since the container started, so a restart would delete the only data."""
    world = up(engine="docker", hosts=1)
    script, settings = wrapper_script(world.hosts[0]), world.hosts[0].root / "etc/etcd.env"
    with_volume = script.read_text()
    world.lab.cut()
    script.write_text("".join(line for line in with_volume.splitlines(keepends=True) if "/var/lib/etcd" not in line))
    settings.write_text(settings.read_text().replace("STATE=existing", "STATE=new"))
    world.lab.boot()
    world.lab.wait_healthy()
    world.lab.etcdctl("put", "only-here", "1")
    world.lab.ssh("node1", "rm -r /var/lib/etcd/member")
    script.write_text(with_volume)

    (text,) = (it["text"] for it in world.survey()["verdict"]["findings"] if it["code"] == "open-files-displaced")
    assert "inside its container" in text
    save, rebuild = re.findall("`([^`]+)`", text)
    world.lab.ssh("node1", save)
    saved = world.hosts[0].root / rebuild.split()[2].lstrip("/")
    assert b"only-here" in next(saved.glob("member/wal/*.wal")).read_bytes()


def image(host: Host) -> str:
    """Return the name of the etcd image."""
    return next(word for word in wrapper_script(host).read_text().split() if word.startswith("quay.io/"))


def set_restart_always(world: World) -> None:
    """Reboot the hosts with the container's restart policy set to ``always``."""
    world.lab.cut()
    for host in world.hosts:
        wrapper_script(host).write_text(wrapper_script(host).read_text().replace("on-failure:5", "always"))
    world.lab.boot()
    world.lab.wait_healthy(scaled_timeout(60))


def configure_with_flags(host: Host) -> None:
    """Make the unit run podman directly, with all settings as flags and the data dir mounted at another path."""
    settings = {**etcd_variables(host), "ETCD_DATA_DIR": DATA_DIR}
    flags = {"--" + name.removeprefix("ETCD_").lower().replace("_", "-"): name for name in settings}
    args = (flag if name in BOOLEAN_VARIABLES else f"{flag}={settings[name]}" for flag, name in flags.items())
    rewrite_unit(
        host,
        "/usr/bin/podman run --rm --name etcd --network host -v /etc/ssl/etcd/ssl:/etc/ssl/etcd/ssl:ro "
        f"--volume=/var/lib/etcd:{DATA_DIR}:z {image(host)} etcd {' '.join(args)}",
    )
    text = (host.root / UNIT).read_text()
    (host.root / UNIT).write_text(
        text.replace(f"rm -f {host.etcd_name}", "rm -f etcd").replace("stop etcd", "stop -i etcd")
    )


def test_recover_and_roll_back_with_a_remapped_data_dir(up: Callable[..., World]) -> None:
    """The recovery edits the unit's command line, and the rollback restores it."""
    world = up(engine="podman")
    world.lab.cut()
    for host in world.hosts:
        configure_with_flags(host)
    world.lab.boot()
    world.lab.wait_healthy()
    break_all_members(world, autostart=False)
    before = world.host_states()
    yes = world.yes
    report = world.requorum("recover", *yes, "-o", "json").answer
    world.wait(lambda: all(world.lab.healthy().values()), "every member is healthy")
    for host in world.hosts:
        assert f"--initial-cluster-token=requorum-{report['run']}" in world.lab.ssh(host.name, "ps -C etcd -o args")
        assert not (host.root / DATA_DIR.lstrip("/")).exists(), "a container path was created on the host"
    world.audit_writes()
    world.requorum("rollback", report["run"], *yes)
    assert world.host_states() == before


@pytest.mark.parametrize("engine", ENGINES)
def test_member_replace_keeps_the_old_data(up: Callable[..., World], engine: str) -> None:
    world = up(engine=engine)
    break_one_member(world)
    before = world.fingerprints()["node3"]
    report = world.requorum("member", "replace", "etcd3", *world.yes, "-o", "json").answer
    world.assert_recovered(report)
    assert world.set_aside_data(report["run"], "node3") == before


def test_docker_does_not_restart_etcd_during_a_run(up: Callable[..., World]) -> None:
    """dockerd ignores systemd fences, yet etcd must stay stopped when dockerd or its host restarts.

    A manually created container is reported before any data is moved.
    """
    world = up(engine="docker")
    set_restart_always(world)
    break_all_members(world)
    yes = world.yes
    before = world.fingerprints()["node3"]
    docker_run = (
        f"docker run --detach --restart=always --name by-hand -v /var/lib/etcd:/var/lib/etcd {image(world.hosts[2])}"
    )
    world.lab.ssh("node3", f"{docker_run} /usr/local/bin/etcd --no-such-flag")
    ended = world.requorum("recover", *yes, codes=(MIDWAY,))
    assert "may restart container by-hand" in ended.err
    assert "docker rm --force by-hand" in ended.err
    assert "no member's data was changed" in ended.err
    assert world.fingerprints()["node3"] == before
    world.lab.ssh("node3", "docker rm --force by-hand")
    run = world.run_name()
    child = world.start("resume", run, *yes)
    child.wait_for_step("set aside", "done")
    child.kill()
    world.lab.cut("node2")
    world.lab.boot("node2")
    for name in ("node1", "node2"):
        world.lab.ssh(name, f"systemctl {'start' if name == 'node2' else 'restart'} docker")
        assert world.lab.ssh(name, "docker ps --all --quiet; pgrep -x etcd", check=False) == ""
    world.assert_recovered(world.end(world.resume_elsewhere(run, yes)).answer)


def run_without_a_unit(world: World, engine: str) -> None:
    """Let the engine alone start each etcd container. Docker's publishes its ports, as in etcd's own guide."""
    for host in world.hosts:
        network = "--net=host"
        if engine == "docker":
            network = "-p 2379:2379 -p 2380:2380 -e ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379"
            network += " -e ETCD_LISTEN_PEER_URLS=https://0.0.0.0:2380 -e ETCD_LISTEN_METRICS_URLS="
        script = wrapper_script(host).read_text().replace("on-failure:5", "always -d").replace("--net=host", network)
        remove = f"systemctl disable --now etcd; rm /{UNIT} {containers.SCRIPT}; systemctl daemon-reload"
        at_boot = "systemctl enable podman-restart" if engine == "podman" else ":"
        world.lab.ssh(host.name, f"{remove}; {at_boot}; {engine} rm -f {host.etcd_name}\n{script}", timeout=120)
    world.lab.wait_healthy(scaled_timeout(60))


def reboot_during_a_recovery(world: World, engine: str, yes: Sequence[str]) -> None:
    """Kill a recovery after it has set data aside, and reboot one host."""
    child = world.start("recover", *yes)
    child.wait_for_step("set aside", "done")
    child.kill()
    world.lab.cut("node2")
    world.lab.boot("node2")
    if engine == "podman":  # it starts etcd again and again; catch one start before it exits on the fence file
        catch = "until pkill -STOP -x etcd && sleep 1 && pgrep -r T -x etcd; do :; done"
        world.lab.ssh("node2", f"timeout 100 sh -c '{catch}'", timeout=120)


def assert_containers_are_unfenced(world: World, engine: str) -> None:
    for host in world.hosts:
        policy = world.lab.ssh(
            host.name, f"{engine} inspect -f '{{{{.HostConfig.RestartPolicy.Name}}}}' {host.etcd_name}"
        )
        assert policy == "always\n"
        assert not (host.root / "var/lib/requorum-fences").exists()


@pytest.mark.parametrize("engine", ENGINES)
def test_container_without_a_unit_resumes_after_a_reboot(up: Callable[..., World], engine: str) -> None:
    """The container is found through an Ansible inventory."""
    world = up(engine=engine)
    run_without_a_unit(world, engine)
    break_all_members(world)
    yes = world.yes
    reboot_during_a_recovery(world, engine, yes)
    world.end(world.resume_elsewhere(world.run_name(), yes))
    world.audit_writes()
    assert_containers_are_unfenced(world, engine)


def test_rollback_while_podman_restarts_a_fenced_container(up: Callable[..., World]) -> None:
    """The rollback ends the etcd that started on the fence file, and puts every member's data back."""
    world = up(engine="podman")
    run_without_a_unit(world, "podman")
    break_all_members(world)
    yes = world.yes
    before = world.fingerprints()
    reboot_during_a_recovery(world, "podman", yes)
    world.requorum("rollback", world.run_name(), *yes)
    assert world.lab.ssh("node2", "pgrep -r T -x etcd", check=False) == ""
    assert world.fingerprints() == before
    assert world.left_over() == []
    assert_containers_are_unfenced(world, "podman")
    world.requorum("recover", *world.yes)
    world.audit_writes()


@pytest.mark.parametrize("engine", ENGINES)
def test_container_in_a_restart_loop_stays_stopped(up: Callable[..., World], engine: str) -> None:
    """About half of Podman's stops fall between two restarts, so the test repeats."""
    world = up(engine=engine, hosts=1)

    def client(arguments: str) -> str:
        try:
            return world.lab.ssh("node1", f"{engine} {arguments}")
        except LabError as err:
            raise RequorumError(str(err)) from err

    def inspect(name: str = "loop") -> dict:
        return json.loads(client(f"inspect {name}"))[0]

    image = inspect(world.hosts[0].etcd_name)["Config"]["Image"]
    client(f"create --name loop --net=host --restart=always {image} /usr/local/bin/etcd --no-such-flag")
    for _ in range(10):
        client("start loop")
        container_state.stop("loop", lambda: client("stop loop"), inspect)
        stopped = inspect()["State"]
        time.sleep(1)
        assert (stopped["Status"], inspect()["State"]["StartedAt"]) == ("exited", stopped["StartedAt"])


@pytest.mark.parametrize("engine", ENGINES)
def test_failed_copy_of_etcd_is_not_reported_as_a_missing_file(up: Callable[..., World], engine: str) -> None:
    world = up(engine=engine, hosts=1)
    client = [*map(str, network.enter(world.lab.name, ["ssh", "-F", world.lab.ssh_config, "node1", engine]))]

    def copy(*paths: str) -> bool:
        copies = ([*client, "cp", f"{world.hosts[0].etcd_name}:{path}", "/mnt/etcd"] for path in paths)
        return engines.copy_program(LocalConnection(), "etcd", copies)

    assert not copy("/bin/etcd", "/missing/etcd")
    assert copy("/bin/etcd", "/usr/local/bin/etcd")
    world.lab.ssh("node1", "mount -t tmpfs -o size=1m tmpfs /mnt")
    with pytest.raises(RequorumError, match=r"cannot copy etcd.*no space left on device"):
        copy("/bin/etcd", "/usr/local/bin/etcd", "/missing/etcd")


@pytest.mark.parametrize("engine", ENGINES)
def test_key_that_the_containers_user_cannot_read_is_reported_before_a_start(up, engine):
    world = up(engine=engine, hosts=1)
    stop_after_writes(world, "node1")
    script = wrapper_script(world.hosts[0])
    script.write_text(script.read_text().replace("--net=host", "--net=host --user=1001"))
    world.lab.ssh("node1", "chmod -R g+rwX /var/lib/etcd")  # root's group admits the user to the data
    world.fails("start-blocked", "recover", *world.yes)
    found = dangers(world)
    assert [finding["code"] for finding in found] == ["path-denied"]
    run_fixes(world, found)
    world.assert_recovered(world.recover())


def test_survey_does_not_start_a_stopped_docker(up: Callable[..., World]) -> None:
    """A query would start docker by socket activation, and docker would start etcd."""
    world = up(engine="docker", hosts=1)
    set_restart_always(world)
    world.lab.ssh("node1", "systemctl stop etcd docker")
    ended = world.requorum("survey", "-o", "json", codes=(0, 3))
    assert "docker is stopped" in ended.out
    assert world.lab.ssh("node1", "systemctl is-active docker; pgrep -x etcd", check=False) == "inactive\n"
    world.lab.ssh("node1", "systemctl start docker")
    world.lab.wait_healthy(scaled_timeout(60))
