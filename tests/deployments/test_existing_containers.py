"""Reading etcd's settings from an engine's description of a container, and choosing the member."""

import json

import pytest

from requorum.base.errors import RequorumError
from requorum.deployments.container import engines, fences
from requorum.deployments.existing import configuration, discovery, entrypoint
from requorum.hosts.connection import LocalConnection

HOST = LocalConnection()


def container(*argv, name="etcd", env=(), mounts=(("/data/", "/srv/etcd"),), created="1", **settings):
    details = {
        "Id": name,
        "Name": f"/{name}",
        "Created": created,
        "Path": argv[0],
        "Args": [*argv[1:]],
        "State": {"Status": "exited"},
        "Config": {"Image": "etcd", "Env": ["ETCD_DATA_DIR=/data", *env]},
        "HostConfig": {"NetworkMode": "host", **settings},
        "NetworkSettings": {},
        "Mounts": [{"Type": "bind", "Destination": target, "Source": str(source)} for target, source in mounts],
    }
    return engines.parse("/nonexistent/docker", details)


def config_of(found):
    return configuration.read(HOST, found, entrypoint.read(HOST, found))


@pytest.mark.parametrize(
    "argv",
    [
        ("/usr/local/bin/etcd", "--name=m1"),
        ("/sbin/tini", "-g", "--", "etcd", "--name", "m1"),
        ("sh", "-ec", "exec etcd --name=$MEMBER --initial-cluster=$(cat /peers)"),
        ("sh", "-c", 'set -- etcd "$@"; exec gosu 1000 nice "$@"', "sh", "--name=m1"),
        ("sh", "-c", 'umask 077; exec "$@"', "sh", "etcd", "--name=m1"),
    ],
)
def test_entrypoint_is_followed_to_etcd(argv):
    config = config_of(container(*argv, env=["MEMBER=m1"]))
    assert (config.name, config.data_dir) == ("m1", "/srv/etcd")


@pytest.mark.parametrize(
    ("script", "problem"),
    [
        ("etcd --data-dir=$(cat /where)", "value of data-dir"),
        (". /etc/passwd; etcd", "reads a file"),  # the host's file is not the container's
        ("FLAGS=$(cat /flags); etcd $FLAGS", "arguments"),
        ("etcd --data-dir=/elsewhere", "not mounted"),
    ],
)
def test_data_dir_is_never_guessed(script, problem):
    with pytest.raises(RequorumError, match=problem):
        config_of(container("sh", "-c", script))


def test_kolla_command_certificates_and_peer_url(tmp_path):
    inside = "/var/lib/kolla/config_files"
    copies = [{"source": f"{inside}/cert.pem", "dest": "/etc/etcd/certs/cert.pem", "perm": "0600"}]
    (tmp_path / "config.json").write_text(json.dumps({"command": "etcd", "config_files": copies}))
    (tmp_path / "ca-certificates").mkdir()
    (tmp_path / "ca-certificates/root.crt").touch()
    env = ["ETCD_CERT_FILE=/etc/etcd/certs/cert.pem", "ETCD_LISTEN_PEER_URLS=https://192.0.2.1:2380"]
    mounts = [("/data", "/srv/etcd"), (inside, tmp_path)]
    config = config_of(container("dumb-init", "--single-child", "--", "kolla_start", env=env, mounts=mounts))
    assert (config.cert, config.ca) == (f"{tmp_path}/cert.pem", f"{tmp_path}/ca-certificates/root.crt")
    assert config.peer_urls == ("https://192.0.2.1:2380",)


def test_force_new_cluster_blocks_a_run():
    (hazard,) = config_of(container("etcd", "--force-new-cluster")).hazards
    assert (hazard.kind, hazard.refuses, hazard.where) == ("force-new-cluster", True, "container etcd")


@pytest.mark.parametrize(
    ("address", "usable"), [("192.0.2.1:2379", True), ("192.0.2.1:4001", False), ("etcd:2379", False)]
)
def test_bridged_container_must_be_reachable_from_its_host(address, usable):
    ports = {"2379/tcp": [{"HostPort": "2379"}]}
    found = container("etcd", f"--advertise-client-urls=http://{address}", NetworkMode="bridge", PortBindings=ports)
    assert (discovery.network_problem(found, config_of(found)) == "") == usable


def candidate(name, data, *, wanted, policy="no", created="1"):
    found = container("etcd", name=name, mounts=[("/data", data)], created=created)
    state = fences.Supervision(policy=policy, units=(), wanted=wanted)
    return discovery.Candidate(container=found, supervision=state, config=config_of(found))


def test_leftover_containers_are_not_the_member():
    member = candidate("store", "/a", wanted=True, created="2")
    leftovers = [candidate("old", "/a", wanted=True), candidate("trial", "/b", wanted=False, created="3")]
    assert discovery.choose([*leftovers, member]) is member


@pytest.mark.parametrize(("name", "policy"), [("etcd", "no"), ("store", "unless-stopped")])
def test_another_running_etcd_is_not_mistaken_for_a_stopped_member(name, policy):
    with pytest.raises(RequorumError, match="several containers"):
        discovery.choose([candidate(name, "/a", wanted=False, policy=policy), candidate("other", "/b", wanted=True)])
