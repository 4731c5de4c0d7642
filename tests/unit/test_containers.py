"""A unit that starts etcd in a container: found, with the host's paths, or refused by name; changed where its settings stand.

The engine is a script that tells of an image and a volume, as ``podman inspect`` does; tests/lab has real ones.
"""

import json
import shlex
from pathlib import Path
from typing import Any

import pytest

from requorum.deployments.container import discovery, driver, envlist, manual_commands, options, restarts
from requorum.deployments.container.values import ContainerDeployment
from requorum.deployments.systemd import unitsettings
from requorum.errors import RequorumError
from requorum.etcd import binaries
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import systemd

IMAGE = "quay.io/coreos/etcd:v3.5.30"
ETCD = "/usr/local/bin/etcd --name m1 --data-dir /etcd-data"
OPTIONS = "--net=host --name etcd"


class Host:
    """A host with an engine and a unit, in a folder."""

    def __init__(self, folder: Path, engine: str = "podman") -> None:
        self.folder, self.data = folder, folder / "data"
        self.data.mkdir()
        self.engine = folder / engine
        self.told: dict[str, dict[str, Any]] = {
            "image": {"Config": {"Env": ["PATH=/usr/local/bin"], "Cmd": ["/usr/local/bin/etcd"]}},
            "volume": {"Driver": "local", "Mountpoint": str(self.data), "Options": {}},
        }

    def install(self) -> None:
        """The engine: it writes down what it is asked."""
        answers = "".join(f"{kind}) echo {shlex.quote(json.dumps([value]))};;\n" for kind, value in self.told.items())
        self.engine.write_text(f'#!/bin/sh\necho "$@" >> {self.folder}/asked\ncase $1 in\n{answers}esac\n')
        self.engine.chmod(0o755)

    def find(self, line: str, more: str = "") -> ContainerDeployment:
        """What its unit starts; raises RequorumError, as its reading would, where that is not understood."""
        self.install()
        fragment = self.folder / "etcd.service"
        fragment.write_text(f"[Service]\nExecStart={line}\n")
        block = (
            f"LoadState=loaded\nActiveState=failed\nSubState=failed\nUnitFileState=enabled\nFragmentPath={fragment}\n"
            f"MainPID=0\nExecStart={{ path={line.split()[0]} ; argv[]={line.replace(chr(39), '')} ; ignore_errors=no ; }}\n{more}"
        )
        unit = unitsettings.build_deployment(LocalConnection(), systemd._parse_unit("etcd.service", block))
        deployment = discovery.find_container(LocalConnection(), unit)
        if not isinstance(deployment, ContainerDeployment):
            unitsettings.read_config(LocalConnection(), deployment)
            raise AssertionError("no container")
        return deployment

    def run(self, more: str = "", words: str = ETCD) -> ContainerDeployment:
        """The member of ``podman run``."""
        return self.find(f"{self.engine} run {OPTIONS} -v {self.data}:/etcd-data:z {more} {IMAGE} {words}")


@pytest.fixture
def host(tmp_path: Path) -> Host:
    """With podman."""
    return Host(tmp_path)


def test_paths_are_the_hosts(host: Host) -> None:
    """Of the data dir, its WAL, and certificates."""
    (host.folder / "pki").mkdir()
    container_deployment = host.run(f"-v {host.folder}/pki:/pki:ro", f"{ETCD} --cert-file /pki/member.pem")
    config = discovery.read_config(LocalConnection(), container_deployment)
    assert (config.data_dir, config.wal_dir) == (str(host.data), f"{host.data}/member/wal")
    assert config.certificates == (f"{host.folder}/pki/member.pem",)
    assert (container_deployment.wanted, container_deployment.image, container_deployment.version) == (
        True,
        IMAGE,
        "3.5.30",
    )
    assert not (host.folder / "asked").read_text().count("run"), "nothing is started"


@pytest.mark.parametrize(("engine", "name"), [("docker", "etcd"), ("podman", "etcd"), ("nerdctl", "etcd-events")])
def test_kubesprays_script(tmp_path: Path, engine: str, name: str) -> None:
    """Its only command starts the container; settings come from the env file, in which nothing is quoted."""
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
    assert "run" not in (tmp_path / "asked").read_text(), "the script is not asked for etcd's version"


def test_a_named_volume_and_the_images_own_command(host: Host) -> None:
    """The engine tells where it lies, and what the image adds."""
    host.told["image"]["Config"] = {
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
    ("more", "why"),
    [
        ("--userns=keep-id", "user IDs"),
        ("--uidmap 0:1:1", "--uidmap` is not supported"),
        ("--network=bridge", "does not use the host network"),
        ("-v /srv/x:/x:U", "(option U)"),
        ("-v ./x:/x", "not supported"),
        ("--mount type=tmpfs,dst=/x", "not supported"),
        ("--user etcd", "cannot look up that name's user ID"),
        ("-v /srv/wal:/etcd-data/member", "inside etcd's data dir"),
        ("--entrypoint /start.sh", "/start.sh instead of etcd"),
    ],
)
def test_options_that_change_what_a_path_or_an_owner_means(host: Host, more: str, why: str) -> None:
    """Are refused by name."""
    with pytest.raises(RequorumError) as err:
        discovery.read_config(LocalConnection(), host.run(more))
    assert why in err.value.message
    assert err.value.hint


@pytest.mark.parametrize(
    ("line", "more", "why"),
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
def test_containers_that_are_not_recovered(host: Host, line: str, more: str, why: str) -> None:
    """Each is refused by name."""
    with pytest.raises(RequorumError) as err:
        discovery.read_config(LocalConnection(), host.find(line.format(engine=host.engine, image=IMAGE), more))
    assert why in err.value.message


def test_volumes_that_are_no_plain_folders(host: Host) -> None:
    """One that is mounted only while a container runs holds nothing meanwhile."""
    host.told["volume"]["Options"] = {"type": "nfs", "device": ":/srv"}
    with pytest.raises(RequorumError, match="not a plain local directory"):
        host.find(f"{host.engine} run {OPTIONS} -v etcd:/etcd-data {IMAGE} {ETCD}")


def test_options_as_the_engines_read_them() -> None:
    """Short ones in one word, values beside them or behind them; written out again they mean the same."""
    line = "podman --log-level=info container run -itv /a:/b -e=A=1 -eB=2 --rm --env C=3 --net host IMAGE etcd -v"
    words = shlex.split(line)
    run = options.parse(words, "here")
    assert (run.engine, run.image, run.words) == (("podman", "--log-level=info"), "IMAGE", ("etcd", "-v"))
    assert (run.all("env"), run.all("volume"), run.last("tty")) == (("A=1", "B=2", "C=3"), ("/a:/b",), "true")
    assert options.parse(run.argv, "here") == run


def test_an_env_file_is_changed_in_place() -> None:
    """The line that counts; what is not there is put at the end."""
    text = "# A=0\nA=1\nB='2'\n\nA=3\n"
    assert envlist.edit(text.encode(), {"A": "x y", "C": "4"}, "docker", "env") == b"# A=0\nA=1\nB='2'\n\nA=x y\nC=4\n"


def test_by_hand(host: Host) -> None:
    """What its engine would start again is removed, too."""
    container_deployment = host.run()
    assert manual_commands.fence(container_deployment, "r1")[-1].startswith("podman rm --force etcd")
    assert any("podman cp" in line for line in manual_commands.copy_binaries(container_deployment, "/tools", "3.5.30"))
    assert driver.STARTS_WHEN_UNFENCED is False


@pytest.mark.parametrize(
    ("told", "refused"),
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
def test_containers_that_the_engine_may_start_on_the_files(host: Host, told: str, refused: bool) -> None:
    """Whatever made them: each is named, and left alone."""
    deployment = host.run()
    line = shlex.quote(told.format(data=host.data))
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
def test_a_docker_that_a_question_would_start(socket: str, service: str, job: str, wakes: bool) -> None:
    """As systemd tells of its socket and of itself; one that is booting is waited for."""
    assert restarts.would_socket_activate(f"SubState={socket}\nJob=\n\nSubState={service}\nJob={job}\n") == wakes


def test_behind_a_shell(host: Host) -> None:
    """That does nothing else."""
    line = f"{host.engine} run {OPTIONS} -v {host.data}:/etcd-data {IMAGE} {ETCD}"
    container_deployment = host.find(f"/bin/sh -c 'exec {line}'")
    assert discovery.read_config(LocalConnection(), container_deployment).data_dir == str(host.data)
    with pytest.raises(RequorumError, match="not a single command"):
        host.find(f"/bin/sh -c 'mkdir -p /x; {line}'")
