"""Tests for systemd units that run etcd in a container.

The engine is a script that imitates ``podman inspect``. The tests in tests/lab use real engines.
"""

import json
import shlex
from pathlib import Path
from typing import Any

import pytest

from requorum.base.errors import RequorumError
from requorum.deployments.container import discovery, driver, manual_commands, options, restarts
from requorum.deployments.container.values import ContainerDeployment
from requorum.deployments.systemd import unitsettings
from requorum.hosts.connection import LocalConnection
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.system import systemd

IMAGE = "quay.io/coreos/etcd:v3.5.30"
ETCD = "/usr/local/bin/etcd --name m1 --data-dir /etcd-data"
OPTIONS = "--net=host --name etcd"


class Host:
    """A directory that contains a fake container engine and a unit file."""

    def __init__(self, directory: Path, engine: str = "podman") -> None:
        self.directory, self.data = directory, directory / "data"
        self.data.mkdir()
        self.engine = directory / engine
        self.inspect_output: dict[str, dict[str, Any]] = {
            "image": {"Config": {"Env": ["PATH=/usr/local/bin"], "Cmd": ["/usr/local/bin/etcd"]}},
            "volume": {"Driver": "local", "Mountpoint": str(self.data), "Options": {}},
        }

    def install(self) -> None:
        """Write the fake engine, which logs its arguments."""
        answers = "".join(
            f"{kind}) printf %s {shlex.quote(json.dumps([value]))};;\n" for kind, value in self.inspect_output.items()
        )
        self.engine.write_text(f'#!/bin/sh\necho "$@" >> {self.directory}/calls\ncase $1 in\n{answers}esac\n')
        self.engine.chmod(0o755)

    def find(self, line: str, extra: str = "") -> ContainerDeployment:
        """Return the deployment of a unit with this ExecStart line, or raise RequorumError if it is unsupported."""
        self.install()
        fragment = self.directory / "etcd.service"
        fragment.write_text(f"[Service]\nExecStart={line}\n")
        block = (
            f"LoadState=loaded\nActiveState=failed\nSubState=failed\nUnitFileState=enabled\nFragmentPath={fragment}\n"
            f"MainPID=0\nExecStart={{ path={line.split()[0]} ; argv[]={line.replace(chr(39), '')} ; "
            f"ignore_errors=no ; }}\n{extra}"
        )
        unit = unitsettings.build_deployment(LocalConnection(), systemd._parse_unit("etcd.service", block))
        deployment = discovery.find_container(LocalConnection(), unit)
        if not isinstance(deployment, ContainerDeployment):
            unitsettings.read_config(LocalConnection(), deployment)
            raise AssertionError("no container")
        return deployment

    def run(self, extra: str = "", words: str = ETCD) -> ContainerDeployment:
        """Return the deployment of a unit that calls ``podman run`` with these extra options."""
        return self.find(f"{self.engine} run {OPTIONS} -v {self.data}:/etcd-data:z {extra} {IMAGE} {words}")


@pytest.fixture
def host(tmp_path: Path) -> Host:
    """Return a host with a fake podman."""
    return Host(tmp_path)


def test_container_paths_are_mapped_to_host_paths(host: Host) -> None:
    (host.directory / "pki").mkdir()
    container_deployment = host.run(f"-v {host.directory}/pki:/pki:ro", f"{ETCD} --cert-file /pki/member.pem")
    config = discovery.read_config(LocalConnection(), container_deployment)
    assert (config.data_dir, config.wal_dir) == (str(host.data), f"{host.data}/member/wal")
    assert config.certificates == (f"{host.directory}/pki/member.pem",)
    assert (container_deployment.wanted, container_deployment.image, container_deployment.version) == (
        True,
        IMAGE,
        "3.5.30",
    )
    assert not (host.directory / "calls").read_text().count("run"), "nothing is started"


@pytest.mark.parametrize(("engine", "name"), [("docker", "etcd"), ("podman", "etcd"), ("nerdctl", "etcd-events")])
def test_kubespray_wrapper_script_is_parsed_without_running_it(tmp_path: Path, engine: str, name: str) -> None:
    host = Host(tmp_path, engine)
    script, env = tmp_path / "bin" / name, tmp_path / "etcd.env"
    script.parent.mkdir()
    env.write_text(f"# etcd\nETCD_NAME=m1\nETCD_DATA_DIR={host.data}\nETCD_INITIAL_CLUSTER_STATE=new\n")
    script.write_text(
        f"#!/bin/bash\nset -e\n{host.engine} run \\\n  --restart=on-failure:5 \\\n  --env-file={env} \\\n  {OPTIONS} \\\n"
        f'  -v {host.data}:{host.data}:rw \\\n  {IMAGE} \\\n  /usr/local/bin/etcd \\\n  "$@"\n'
    )
    script.chmod(0o755)
    container_deployment = host.find(str(script), f"EnvironmentFiles={env} (ignore_errors=yes)\n")
    config = discovery.read_config(LocalConnection(), container_deployment)
    assert (config.name, config.data_dir, config.state) == ("m1", str(host.data), "new")
    assert container_deployment.run_at == str(script)
    assert {setting.where for setting in config.settings if setting.name == "name"} == {f"{env}:2"}
    with pytest.raises(RequorumError, match="not found"):
        binaries.find([script.parent])
    assert "run" not in (tmp_path / "calls").read_text(), "the script is not asked for etcd's version"


def test_named_volume_and_image_defaults_come_from_the_engine(host: Host) -> None:
    host.inspect_output["image"]["Config"] = {
        "Env": ["ETCD_DATA_DIR=/etcd-data", "ETCD_NAME=image"],
        "Entrypoint": ["etcd"],
        "Cmd": ["--name=m2"],
        "User": "1001:0",
    }
    container_deployment = host.find(
        f"{host.engine} run {OPTIONS} --mount type=volume,src=etcd,dst=/etcd-data -e ETCD_NAME=m1 {IMAGE}"
    )
    assert container_deployment.command == ("etcd", "--name=m2")
    assert container_deployment.user == "1001"
    assert discovery.read_config(LocalConnection(), container_deployment).data_dir == str(host.data)


@pytest.mark.parametrize(
    ("extra", "reason"),
    [
        ("--userns=keep-id", "user IDs"),
        ("--uidmap 0:1:1", "--uidmap` is not supported"),
        ("--network=bridge", "does not use the host network"),
        ("-v /srv/x:/x:U", "(option U)"),
        ("-v ./x:/x", "unsupported mount"),
        ("--mount type=tmpfs,dst=/x", "unsupported mount"),
        ("--user etcd", "cannot resolve user names"),
        ("-v /srv/wal:/etcd-data/member", "inside etcd's data dir"),
        ("--entrypoint /start.sh", "/start.sh instead of etcd"),
    ],
)
def test_unsupported_run_option_is_refused_with_a_reason(host: Host, extra: str, reason: str) -> None:
    with pytest.raises(RequorumError) as err:
        discovery.read_config(LocalConnection(), host.run(extra))
    assert reason in err.value.message
    assert err.value.hint


@pytest.mark.parametrize(
    ("line", "extra", "reason"),
    [
        ("{engine} start -a etcd", "", "expected `podman run`"),
        ("{engine} --remote run --net=host {image}", "", "on another host"),
        ("{engine} run --net=host {image} etcd --data-dir /data", "User=etcd\n", "as a non-root user"),
        ("{engine} run --net=host {image} etcd --data-dir /data", "", "not mounted from the host"),
        ("{engine} run --net=host --restart=always {image} etcd", "", "has no name"),
        ("/usr/bin/rkt run {image}", "", "runs in a rkt container"),
        ("/none/docker run --net=host {image} etcd", "", "not installed"),
    ],
)
def test_unsupported_container_is_refused_with_a_reason(host: Host, line: str, extra: str, reason: str) -> None:
    with pytest.raises(RequorumError) as err:
        discovery.read_config(LocalConnection(), host.find(line.format(engine=host.engine, image=IMAGE), extra))
    assert reason in err.value.message


def test_bridged_container_must_publish_its_ports_unchanged(host: Host) -> None:
    def read(ports):
        urls = "--advertise-client-urls http://127.0.0.1:2379 --initial-advertise-peer-urls http://127.0.0.1:2380"
        return discovery.read_config(LocalConnection(), host.run(f"--network=bridge {ports}", f"{ETCD} {urls}"))

    assert read("-p 2379:2379 --publish=2380:2380/tcp").data_dir == str(host.data)
    for ports in ("-p 2379:2379", "-p 12379:2379 -p 2380:2380", "-p 2379 -p 2380"):
        with pytest.raises(RequorumError, match="is not published"):
            read(ports)


def test_nfs_volume_is_refused(host: Host) -> None:
    """It is mounted only while a container runs, so its mount point would look empty."""
    host.inspect_output["volume"]["Options"] = {"type": "nfs", "device": ":/srv"}
    with pytest.raises(RequorumError, match="not a plain local directory"):
        host.find(f"{host.engine} run {OPTIONS} -v etcd:/etcd-data {IMAGE} {ETCD}")


def test_run_options_are_parsed_and_survive_a_round_trip() -> None:
    line = "podman --log-level=info container run -itv /a:/b -e=A=1 -eB=2 --rm --env C=3 --net host IMAGE etcd -v"
    words = shlex.split(line)
    run = options.parse(words, "here")
    assert (run.engine, run.image, run.words) == (("podman", "--log-level=info"), "IMAGE", ("etcd", "-v"))
    assert (run.all("env"), run.all("volume"), run.last("tty")) == (("A=1", "B=2", "C=3"), ("/a:/b",), "true")
    assert options.parse(run.argv, "here") == run


def test_env_file_edit_changes_the_last_assignment_or_appends() -> None:
    text = "# A=0\nA=1\nB='2'\n\nA=3\n"
    assert (
        options.edit_env_file(text.encode(), {"A": "x y", "C": "4"}, "docker", "env")
        == b"# A=0\nA=1\nB='2'\n\nA=x y\nC=4\n"
    )


def test_runbook_removes_the_container_and_copies_the_binaries(host: Host) -> None:
    """The engine could restart a container that was only stopped."""
    container_deployment = host.run()
    assert manual_commands.fence(container_deployment, "r1")[-1].startswith("podman rm --force etcd")
    assert any("podman cp" in line for line in manual_commands.copy_binaries(container_deployment, "/tools", "3.5.30"))
    assert driver.STARTS_WHEN_UNFENCED is False


@pytest.mark.parametrize(
    ("listing", "refused"),
    [
        ("always\t/by-hand\t{data}", True),
        ("unless-stopped\t/by-hand\t/srv\t{data}/member", True),
        ("on-failure\tby-hand\t{data}", False),
        ("no\t/by-hand\t{data}", False),
        ("\tby-hand\t{data}", False),
        ("always\t/exporter", False),
        ("always\t/events\t{data}-events", False),
    ],
)
def test_restartable_container_that_mounts_the_data_dir_is_refused(host: Host, listing: str, refused: bool) -> None:
    deployment = host.run()
    line = shlex.quote(listing.format(data=host.data))
    host.engine.write_text(f"#!/bin/sh\ncase $1 in ps) echo 1 2;; container) echo {line};; *) exit 1;; esac\n")
    if refused:
        with pytest.raises(RequorumError, match="may restart container by-hand") as err:
            restarts.refuse_restartable_containers(LocalConnection(), deployment.run, [host.data])
        assert "podman rm --force by-hand" in str(err.value.hint)
    else:
        restarts.refuse_restartable_containers(LocalConnection(), deployment.run, [host.data])


@pytest.mark.parametrize(
    ("socket", "service", "job", "wakes"),
    [
        ("listening", "dead", "", True),
        ("listening", "failed", "0", True),
        ("listening", "dead", "493", False),
        ("listening", "start", "493", False),
        ("running", "running", "", False),
        ("dead", "dead", "", False),
    ],
)
def test_docker_socket_activation_is_detected(socket: str, service: str, job: str, wakes: bool) -> None:
    """A query does not activate a daemon that is already starting."""
    assert restarts.would_socket_activate(f"SubState={socket}\nJob=\n\nSubState={service}\nJob={job}\n") == wakes


def test_shell_wrapper_is_refused_if_it_may_start_another_container(host: Host) -> None:
    line = f"{host.engine} run {OPTIONS} -v {host.data}:/etcd-data {IMAGE} {ETCD}"
    container_deployment = host.find(f"/bin/sh -c 'exec {line}'")
    assert discovery.read_config(LocalConnection(), container_deployment).data_dir == str(host.data)
    with pytest.raises(RequorumError, match="in several ways"):
        host.find(f"/bin/sh -c '{host.engine} start etcd || {line}'")
