"""Check that requorum parses generated files as the real systemd, podman, docker and kubelet do.

The round trips in CI call the ``compare_*`` functions with small counts, reusing their own lab hosts.
"""

import dataclasses
import json
import re
from pathlib import Path

import pytest

from lab.setups import containers
from lab.tools import etcds, kubernetes
from requorum.base.errors import RequorumError
from requorum.deployments import envfile, hostfile, kubelet, manifest
from requorum.deployments.container import options
from requorum.deployments.systemd import exec_line, unitfile
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import systemd
from tests.fixtures import hostfiles

pytestmark = pytest.mark.timeout(1800)
WORK = "/srv/generated"
AMBIGUOUS = False
"""The result for a file that requorum refuses because the versions of its program disagree."""
CHANGES = {"ETCD_A": 'it\'s "$new" \\ `é`', "ETCD_NEW": "x"}


def local(world, path):
    """Map a path on the first host to its path on this machine."""
    return world.hosts[0].root / path.lstrip("/")


def write(world, path, raw):
    local(world, path).parent.mkdir(parents=True, exist_ok=True)
    local(world, path).write_bytes(raw)


def outputs(world, count, script):
    """Run ``script`` on the host with each ``$n`` below ``count``, and return the outputs."""
    loop = f"mkdir -p {WORK}; for n in $(seq 0 {count - 1}); do ({script}) >{WORK}/$n.out 2>{WORK}/$n.err; done; true"
    world.lab.ssh(world.hosts[0].name, ["sudo", "sh", "-c", loop], timeout=1500)
    return [hostfile.decode(local(world, f"{WORK}/{number}.out").read_bytes()) for number in range(count)]


def unless_rejected(function, *args):
    try:
        return function(*args)
    except kubelet.AmbiguousDropIn:
        return AMBIGUOUS
    except RequorumError:
        return None


def variables_in(output):
    """Parse the output of ``env -0``."""
    return dict(pair.split("=", 1) for pair in output.split("\0") if pair)


def generated_variables(pairs):
    return dict(pair.split("=", 1) for pair in pairs if re.match(r"ETCD_[A-Z]+=", pair))


def assert_same_results(label, inputs, actual, expected):
    rows = [row for row in zip(inputs, actual, expected, strict=True) if row[1] is not AMBIGUOUS]
    assert [row for row in rows if row[1] != row[2]][:3] == []
    accepted = sum(row[2] is not None for row in rows)
    print(f"{label}: {accepted} accepted, {len(rows) - accepted} rejected")
    assert accepted > len(rows) / 5


def compare_env_files(world, count):
    texts, actual = [], []
    for rng in hostfiles.cases(count):
        text = hostfile.decode(hostfiles.env_file(rng))
        if envfile.ambiguous_line(text):
            continue  # refused, because systemd's versions disagree
        texts.append(text)
        actual.append(unless_rejected(lambda text: envfile.check(text, "env") or envfile.parse(text), text))
        if actual[-1] is not None:
            texts.append(envfile.edit(text, CHANGES))
            actual.append(actual[-1] | CHANGES)
    for number, text in enumerate(texts):
        write(world, f"{WORK}/{number}.env", hostfile.encode(text))
    printed = outputs(world, len(texts), f"systemd-run -qGP -p EnvironmentFile={WORK}/$n.env /usr/bin/env -0")
    own = variables_in(outputs(world, 1, "systemd-run -qGP /usr/bin/env -0")[0])
    pairs = [
        {name: value for name, value in variables_in(output).items() if name not in own} if output else None
        for output in printed
    ]
    assert_same_results("env files", texts, actual, pairs)


def compare_units(world, count):
    write(world, f"{WORK}/dump", b'#!/bin/sh\nfor a; do printf "%s\\0" "$a"; done; printf "\\1"; env -0\n')
    local(world, f"{WORK}/dump").chmod(0o755)
    inputs = [hostfiles.unit_file(rng, f"{WORK}/dump") for rng in hostfiles.cases(count)]
    for number, raw in enumerate(inputs):
        path = f"/etc/systemd/system/generated{number}.service"
        base = f"[Service]\nType=oneshot\nExecStart=/bin/false 'x'\nStandardOutput=truncate:{WORK}/dumped\n"
        write(world, path, base.encode())
        write(world, f"{path}.d/my settings.conf", raw)
    printed = outputs(world, count, f"systemctl start generated$n && cat {WORK}/dumped")
    properties = outputs(world, count, f"LC_ALL=C systemctl show -p {systemd._PROPERTIES} generated$n")
    actual, expected = [], []
    for number, (output, block) in enumerate(zip(printed, properties, strict=True)):
        unit = systemd._parse_unit(
            f"generated{number}.service", block.replace("/etc/systemd", str(local(world, "/etc/systemd")))
        )
        variables = unitfile.without_unset(dict(unit.environment), unit.unset)
        exec_start = unless_rejected(
            unitfile.parse_exec_start, unit, unitfile.read_assignments(LocalConnection(), unit)
        )
        if exec_start and exec_start.words:
            argv = exec_line.expand(exec_start.words, variables) if exec_start.expands else list(exec_start.words)
            actual.append((argv[1:], variables))
        else:
            actual.append(None)  # after the prefix "-", systemd drops an invalid line, and the unit has no command
        words, _, pairs = output.partition("\1")
        expected.append((words.split("\0")[:-1], generated_variables(pairs.split("\0"))) if output else None)
    assert_same_results("units", inputs, actual, expected)


def compare_engine(world, count):
    engine, inputs, actual = world.lab.options.engine, [], []

    def read(raw):
        lines = [line for _, line in options.env_assignments(raw, engine, "env")]
        pairs = [pair for line in lines for pair in options.resolve_env(line, engine, {"ETCD_B": "inherited"}).items()]
        return generated_variables(map("=".join, pairs))

    for rng in hostfiles.cases(count):
        inputs.append(hostfiles.env_file(rng))
        actual.append(unless_rejected(read, inputs[-1]))
        if actual[-1] is not None:
            inputs.append(options.edit_env_file(inputs[-1], CHANGES, engine, "env"))
            actual.append(actual[-1] | CHANGES)
    for number, raw in enumerate(inputs):
        write(world, f"{WORK}/{number}.env", raw)
    image = containers.image_name(etcds.version_in(Path(world.lab.options.etcd_dir)))
    create = f"ETCD_B=inherited {engine} create --pull never --net host --env-file {WORK}/$n.env {image} etcd"
    printed = outputs(world, len(inputs), f"id=$({create}) && {engine} inspect $id && {engine} rm $id >&2")
    assert_same_results(
        engine,
        inputs,
        actual,
        [generated_variables(json.loads(output)[0]["Config"]["Env"]) if output else None for output in printed],
    )


def compare_kubelet_configs(world, count):
    """A second kubelet logs its merged configuration, and then exits because it cannot create its lock file."""
    defaults = {
        "staticPodPath": "",
        "podLogsDir": "/var/log/pods",
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "imageGCHighThresholdPercent": 85,
    }
    inputs, actual, expected = [], [], []

    def compared(config):
        hard = {
            signal: (config["evictionHard"] or {}).get(signal) for signal in ("nodefs.available", "imagefs.available")
        }
        return hard | {
            key: str(config.get(key) or value).removeprefix(str(local(world, "/"))) for key, value in defaults.items()
        }

    for number, rng in enumerate(hostfiles.cases(count)):
        names = [
            "main",
            *rng.sample(["d/10.conf", "d/9.conf", "d/9/a.conf", "d/.a.conf", "d/z.yaml"], rng.randint(1, 3)),
        ]
        inputs.append({name: hostfiles.kubelet_config(rng) for name in names})
        for name, raw in inputs[-1].items():
            write(world, f"{WORK}/{number}/{name}", raw)
        directory = local(world, f"{WORK}/{number}")
        config = unless_rejected(kubelet.read_config, LocalConnection(), f"{directory}/main", f"{directory}/d")
        actual.append(config and compared(config))
    flags = f"--config {WORK}/$n/main --config-dir {WORK}/$n/d --cert-dir {WORK}/pki --lock-file /nonexistent/lock"
    for output in outputs(world, count, f"kubelet {flags} -v5 --logging-format json 2>&1"):
        logged = [
            json.loads(line)["configuration"] for line in output.splitlines() if '"msg":"KubeletConfiguration"' in line
        ]
        expected.append(
            compared({key[0].lower() + key[1:]: value for key, value in logged[0].items()}) if logged else None
        )
    assert_same_results("kubelet configurations", inputs, actual, expected)


def compare_manifests(world, count):
    """kubelet lists the pods that it decoded, as canonical JSON. Every second manifest is edited first."""
    node, inputs, actual = world.hosts[0].name, [], []
    changes = {"initial-cluster-state": "existing", "initial-cluster-token": "on", "name": "a$(b)"}

    def read(raw):
        pod = unless_rejected(manifest.read, raw, "pod")
        return pod and dataclasses.replace(pod, name="", entries=())

    def listed():
        pods = json.loads(world.lab.kubectl("get", "--raw", f"/api/v1/nodes/{node}/proxy/pods"))["items"]
        return {
            pod["metadata"]["name"].removesuffix(f"-{node}"): pod | {"apiVersion": "v1", "kind": "Pod"} for pod in pods
        }

    for number, rng in enumerate(hostfiles.cases(count)):
        raw = hostfiles.manifest(rng, f"generated{number}")
        pod = read(raw)
        if pod and number % 2:
            raw, pod = manifest.edit(raw, changes, "pod"), dataclasses.replace(pod, settings=pod.settings | changes)
        inputs.append(raw)
        actual.append(pod)
    last = b"apiVersion: v1\nkind: Pod\nmetadata: {name: last}\n"
    last += b"spec: {nodeSelector: {a: b}, containers: [{name: a, image: localhost/none}]}"
    for number, raw in enumerate([*inputs, last]):
        write(world, f"/etc/kubernetes/manifests/generated{number}", raw)
    world.wait(lambda: "last" in listed(), "kubelet has read the last manifest", seconds=600)
    pods = listed()
    for path in local(world, "/etc/kubernetes/manifests").glob("generated*"):
        path.unlink()
    decoded = [pods.get(f"generated{number}") for number in range(count)]
    assert_same_results(
        "manifests", inputs, actual, [pod and (read(json.dumps(pod).encode()) or "accepted") for pod in decoded]
    )


def test_env_and_unit_files_are_parsed_like_systemd(up):
    world = up(hosts=1)
    compare_env_files(world, 500)
    compare_units(world, 300)


@pytest.mark.parametrize("engine", ["podman", "docker"])
def test_env_files_are_parsed_like_the_container_engine(up, engine):
    compare_engine(up(hosts=1, engine=engine), 80)


@pytest.mark.kubeadm
@pytest.mark.parametrize("version", [kubernetes.VERSION, kubernetes.RECENT])
def test_configs_and_manifests_are_parsed_like_kubelet(up, version):
    world = up(hosts=1, kubeadm=True, kubernetes=version, etcd_dir=str(etcds.directory_for(kubernetes.ETCD[version])))
    compare_kubelet_configs(world, 250)
    compare_manifests(world, 150)
