"""etcd in a container that its unit starts, on real podman and docker: recovered, taken back, a member replaced."""

from collections.abc import Callable
from pathlib import Path

import pytest

from lab import containers
from lab.host import Host
from tests.limits import patient

from .test_layouts import MIDWAY, there_and_back
from .test_member_replace import one_down
from .test_units import BARE, UNIT, rewrite_unit, variables
from .world import World, fails_to_start

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]
DATA_DIR = "/etcd-data"
ENGINES = ("podman", "docker")


@pytest.mark.parametrize("engine", ENGINES)
def test_kubesprays_docker_type(up: Callable[..., World], engine: str) -> None:
    """A script in etcd's place starts the container, and an env file has its settings."""
    there_and_back(up(engine=engine))


def script(host: Host) -> Path:
    """What stands in etcd's place on a host."""
    return host.root / containers.SCRIPT.lstrip("/")


def image(host: Host) -> str:
    """The name of etcd's image."""
    return next(word for word in script(host).read_text().split() if word.startswith("quay.io/"))


def always(world: World) -> None:
    """Let docker start etcd again whatever it ended with (``--restart=always``)."""
    world.lab.cut()
    for host in world.hosts:
        script(host).write_text(script(host).read_text().replace("on-failure:5", "always"))
    world.lab.boot()
    world.lab.wait_healthy(patient(60))


def by_flags(host: Host) -> None:
    """The unit runs podman itself, all settings are flags, and the data dir has another path in the container."""
    found = {**variables(host), "ETCD_DATA_DIR": DATA_DIR}
    flags = {"--" + name.removeprefix("ETCD_").lower().replace("_", "-"): name for name in found}
    words = (flag if name in BARE else f"{flag}={found[name]}" for flag, name in flags.items())
    rewrite_unit(
        host,
        "/usr/bin/podman run --rm --name etcd --network host -v /etc/ssl/etcd/ssl:/etc/ssl/etcd/ssl:ro "
        f"--volume=/var/lib/etcd:{DATA_DIR}:z {image(host)} etcd {' '.join(words)}",
    )
    text = (host.root / UNIT).read_text()
    (host.root / UNIT).write_text(
        text.replace(f"rm -f {host.etcd_name}", "rm -f etcd").replace("stop etcd", "stop -i etcd")
    )


def test_a_path_of_its_own_in_the_container(up: Callable[..., World]) -> None:
    """What changes is changed in the unit's command line, and a rollback brings it back."""
    world = up(engine="podman")
    world.lab.cut()
    for host in world.hosts:
        by_flags(host)
    world.lab.boot()
    world.lab.wait_healthy()
    fails_to_start(world, autostart=False)
    before = world.picture()
    yes = world.yes
    report = world.requorum("recover", *yes, "-o", "json").answer
    world.wait(lambda: all(world.lab.healthy().values()), "every member is healthy")
    for host in world.hosts:
        assert f"--initial-cluster-token=requorum-{report['run']}" in world.lab.ssh(host.name, "ps -C etcd -o args")
        assert not (host.root / DATA_DIR.lstrip("/")).exists(), "a path of the container is none of the host"
    world.audited()
    world.requorum("rollback", report["run"], *yes)
    assert world.picture() == before


@pytest.mark.parametrize("engine", ENGINES)
def test_a_member_is_replaced(up: Callable[..., World], engine: str) -> None:
    """The others serve on; its old data is kept."""
    world = up(engine=engine)
    one_down(world)
    before = world.fingerprints()["node3"]
    report = world.requorum("member", "replace", "etcd3", *world.yes, "-o", "json").answer
    world.whole(report)
    assert world.set_aside(report["run"], "node3") == before


def test_docker_starts_nothing_behind_a_run(up: Callable[..., World]) -> None:
    """dockerd starts containers by itself, past a fence that only systemd respects. In the middle of a run it begins again, alone
    and with its host, and etcd stays stopped; a container that somebody made by hand is named before anything is moved."""
    world = up(engine="docker")
    always(world)
    fails_to_start(world)
    yes = world.yes
    before = world.fingerprints()["node3"]
    by_hand = (
        f"docker run --detach --restart=always --name by-hand -v /var/lib/etcd:/var/lib/etcd {image(world.hosts[2])}"
    )
    world.lab.ssh("node3", f"{by_hand} /usr/local/bin/etcd --no-such-flag")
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
    world.whole(world.end(world.resume_elsewhere(run, yes)).answer)


def test_a_survey_does_not_wake_docker(up: Callable[..., World]) -> None:
    """A question would start it by its socket, and it would start etcd: the survey says so instead."""
    world = up(engine="docker", hosts=1)
    always(world)
    world.lab.ssh("node1", "systemctl stop etcd docker")
    ended = world.requorum("survey", "-o", "json", codes=(0, 3))
    assert "docker is stopped" in ended.out
    assert world.lab.ssh("node1", "systemctl is-active docker; pgrep -x etcd", check=False) == "inactive\n"
    world.lab.ssh("node1", "systemctl start docker")
    world.lab.wait_healthy(patient(60))
