"""The settings of etcd in a pod or container, without a cluster."""

import json
import random
from dataclasses import replace

import pytest

from requorum.base.errors import RequorumError, UsageError
from requorum.deployments import settings
from requorum.deployments.workload import bitnami, launch, stop_hooks
from requorum.hosts.connection import LocalConnection
from requorum.hosts.workloads import container_network, engine, inheritance, pod_specs
from requorum.hosts.workloads.base import runs_etcd
from requorum.inventory import entries, inventory
from requorum.inventory.workloads import WorkloadSelection

SCRIPT = """
# it's the usual one
PEERS="a=http://a:2380,b=http://${SERVICE}:2380"
export ETCD_QUOTA_BACKEND_BYTES=5
if [ -d /data/member ]; then
  exec etcd --name $(hostname) --data-dir='/data' --initial-cluster "$PEERS" --initial-cluster-state existing 2>&1
fi
IP=$(hostname -i)
exec /usr/local/bin/etcd --name ${HOSTNAME} \\
  --data-dir /data --initial-cluster $PEERS --listen-peer-urls http://$IP:2380
"""


def trace(script, *args, files=None, **variables):
    system = launch.MemberSystem(lambda path: (files or {}).get(path, ""), "etcd-0", same_as_etcd=bitnami.SCRIPTS)
    return launch.etcd_command(
        LocalConnection(), system, ["sh", *(["-c"] * (not files)), script, *args], variables, "/", "x"
    )[:2]


def test_a_script_yields_only_what_every_start_agrees_on():
    argv, variables = trace(SCRIPT, HOSTNAME="etcd-0", SERVICE="b")
    assert settings.from_flags(argv) == {
        "name": "etcd-0",
        "data-dir": "/data",
        "initial-cluster": "a=http://a:2380,b=http://b:2380",
        "initial-cluster-state": launch.UNKNOWN,
        "listen-peer-urls": launch.UNKNOWN,
    }
    assert variables["ETCD_QUOTA_BACKEND_BYTES"] == "5"


def test_a_script_file_gets_the_containers_command():
    files = {
        "/entry.sh": 'IP=$(hostname -i)\ncase "$1" in etcd) exec "$@" -advertise-client-urls "http://$IP:2379";; esac'
    }
    argv, _ = trace("/entry.sh", "etcd", "-name", "a", files=files)
    assert settings.from_flags(argv) == {"name": "a", "advertise-client-urls": f"http://{launch.UNKNOWN}:2379"}


def test_a_branch_for_joining_hides_only_the_first_start():
    script = """
    if [ -e /data/member ]; then exec "/bin/etcd" --name a; fi
    etcdctl member add a | grep ^ETCD_ >/data/new_member_envs
    source /data/new_member_envs
    exec "/bin/etcd" --name a --initial-advertise-peer-urls http://a:2380 --initial-cluster ${ETCD_INITIAL_CLUSTER}
    """
    assert runs_etcd(["sh", "-c", script], "mirror/x", [])
    assert settings.from_flags(trace(script)[0]) == {
        "name": "a",
        "initial-advertise-peer-urls": "http://a:2380",
        "initial-cluster": launch.UNKNOWN,
    }


@pytest.mark.parametrize("last", ["exec {0} {2}", "{2} &\nwait"])
def test_bitnamis_scripts_are_found_behind_another(last):
    argv, variables = trace(f"export ETCD_NAME=a\n{{1}}\nchmod g+s /bitnami/etcd\n{last}".format(*bitnami.SCRIPTS))
    assert (argv[0], variables["ETCD_NAME"]) == (bitnami.ENTRY_POINT, "a")


@pytest.mark.parametrize("text", ["sleep 1", ". /env\nexec etcd", "echo 'etcd --name a'"])
def test_a_script_that_hides_etcds_settings_is_refused(text):
    with pytest.raises(RequorumError):
        trace(text)


def test_damaged_scripts_are_read_or_refused():
    rng, outcomes = random.Random(1), set()
    for _ in range(500):
        text = [*SCRIPT]
        for _ in range(rng.randint(1, 30)):
            text[rng.randrange(len(text))] = rng.choice("\"'`$(){}\\#;\n \0")
        try:
            outcomes.add(trace("".join(text))[0][0].rpartition("/")[2][:4])
        except RequorumError:
            outcomes.add(None)
    assert outcomes == {"etcd", None}


@pytest.mark.parametrize(
    ("command", "image", "variables", "expected"),
    [
        (["etcd"], "mirror/x", [], True),
        ([], "milvusdb/etcd:3.5.18-r1", [], True),
        (["/scripts/setup.sh"], "mirror/x", ["ETCD_DATA_DIR"], True),
        (["etcd", "grpc-proxy", "start"], "coreos/etcd:v3", [], False),
        (["keeper", "--store-backend", "etcd"], "stolon", [], False),
        (["sleep", "1"], "coreos/etcd:v3", [], False),
        (["milvus", "run"], "milvusdb/milvus", ["ETCD_ENDPOINTS"], False),
        (["milvus", "run"], "milvusdb/milvus", ["ETCD_DATA_DIR", "ETCD_USE_EMBED"], False),
    ],
)
def test_only_a_server_counts_as_etcd(command, image, variables, expected):
    assert runs_etcd(command, image, variables) is expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("#!/bin/bash\n# no member remove, and no rm -rf\n", (False, False, False)),
        ("etcdctl $FLAGS member remove $(cat id) >log", (True, False, False)),
        ("etcdctl member remove $id\nif [ $? -eq 0 ]; then\n rm -rf /data/*\nfi", (True, True, True)),
        ("etcdctl member remove $id && rm -f -r /data/member", (True, True, True)),
        ("etcdctl member remove $id || true\nrm -rf /data/*", (True, True, False)),
        ("if etcdctl member remove $id; then echo ok; else rm -rf /data; fi", (True, True, False)),
        ("etcdctl member remove $id && rm -r /a\nrm -r /data", (True, True, False)),
        ("find /data -mindepth 1 -delete", (False, True, False)),
        ("/bin/rm /data/member/wal/*", (False, True, False)),
        ('rm -f /tmp/ready "$DIR/member_id"; sleep 5', (False, False, False)),
        ("rm -rf /data/* && etcdctl member remove $id", (True, True, False)),
    ],
)
def test_a_stop_hook_is_judged_by_its_text(text, expected):
    assert stop_hooks.judge(text) == stop_hooks.StopHook(*expected)


@pytest.mark.parametrize(
    ("command", "erases", "unread"),
    [
        ([], False, ""),
        (["/bin/sh", "-c", "/bin/sleep 5 >/dev/null; etcdctl --cacert \\\n  /pki/ca.pem endpoint health"], False, ""),
        (["/hooks/quiet"], False, ""),
        (["/opt/bitnami/scripts/etcd/prestop.sh"], False, ""),
        (["/bin/bash", "-eu", "/hooks/outer"], True, ""),
        (["/bin/sh", "-c", "sleep 1 && /hooks/missing"], True, "/hooks/missing"),
        (["sh", "-c", "timeout 5 /hooks/missing.sh"], True, "/hooks/missing.sh"),
        (["sh", "-c", "cd /hooks; ./quiet"], True, "./quiet"),
        (["/hooks/binary", "leave"], True, "/hooks/binary"),
        (["env", "X=1", "/hooks/inner"], True, ""),
        (["sh", "-c", "timeout 9 /hooks/missing"], True, "/hooks/missing"),
        (["sh", "-c", "ionice -c3 /hooks/wipe"], True, ""),
        (["sh", "-c", 'source "$DIR/new_member_envs"; rm -f /d/member_id 2>/dev/null'], False, ""),
        (["sh", "-c", 'date | sed "s|/a/b|c|" | /usr/bin/tee /x'], False, ""),
        (["manager", "leave"], True, "manager"),
    ],
)
def test_a_stop_hook_that_cannot_be_read_may_erase(command, erases, unread):
    files = {
        "/hooks/quiet": "#!/bin/sh\n. /opt/bitnami/scripts/libetcd.sh\nsleep $((10/2))\n",
        "/hooks/outer": ". /hooks/inner\n",
        "/hooks/inner": "/hooks/outer\nrm -r /data\n",
        "/hooks/wipe": "#!/bin/sh\nrm -r /data\n",
        "/hooks/binary": "\x7fELF\0",
    }
    hook = stop_hooks.judge_command(command, lambda path: files.get(path, ""))
    assert (hook.erases_files, hook.unread) == (erases, unread)


APPARMOR = "container.apparmor.security.beta.kubernetes.io/"


def member_of(container, **metadata):
    template = {"metadata": {"labels": {"app": "etcd", "team": "a"}, **metadata}, "spec": {"containers": [container]}}
    spec = {"template": template, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}
    return inheritance.Member(pod_specs.member_pod({"spec": spec}, "e-1"), container, {"app"})


def helper_of(member, **changes):
    resources = member.resources(pod_specs.REQUESTS)[0]
    options = pod_specs.HelperOptions(name="h", image="python", etcd_image="etcd", user=(1, None), resources=resources)
    return pod_specs.helper_pod(member, replace(options, **changes))


def test_a_helper_has_the_members_identity_but_matches_no_selector():
    variables = [
        {"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
        {"name": "ETCD_ROOT_PASSWORD", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}},
    ]
    mount = {"name": "data", "mountPath": "/data", "subPathExpr": "$(POD)"}
    container = {"name": "etcd", "image": "etcd", "env": variables, "volumeMounts": [mount]}
    container["resources"] = {"limits": {"memory": "0.5Gi", "ephemeral-storage": "1Mi"}}
    helper = helper_of(member_of(container, annotations={f"{APPARMOR}etcd": "runtime/default"}))
    (main,), (_, copier) = helper["spec"]["containers"], helper["spec"]["initContainers"]
    assert (helper["metadata"]["labels"]["app"], helper["metadata"]["labels"]["team"]) == ("requorum", "a")
    assert {key.removeprefix(APPARMOR) for key in helper["metadata"]["annotations"]} == {
        it["name"] for it in (main, *helper["spec"]["initContainers"])
    }
    assert main["env"][1:] == [{"name": "POD", "value": "e-1"}]
    assert copier["env"][1]["valueFrom"]["secretKeyRef"]["optional"]
    assert main["resources"]["limits"] == {"memory": str(1 << 30)}
    assert helper["spec"]["volumes"][0]["persistentVolumeClaim"] == {"claimName": "data-e-1"}


def test_an_overlay_cannot_schedule_a_placeholder():
    overlay = {"metadata": {"labels": {"x": "y"}}, "spec": {"nodeSelector": None}, "container": {"tty": True}}
    pod = pod_specs.placeholder(member_of({"name": "etcd", "image": "etcd"}), json.dumps(overlay))
    assert (pod_specs.is_placeholder(pod), pod["metadata"]["labels"]["x"], pod["spec"]["containers"][0]["tty"]) == (
        True,
        "y",
        True,
    )


def inspected(name, *args, mode="app_default", ports=(), created=()):
    bindings = {f"{port % 10000}/tcp": [{"HostIp": "", "HostPort": str(port)}] for port in ports}
    return {
        "Name": name,
        "Mounts": [],
        "Path": args[0],
        "Args": [*args[1:]],
        "Config": {"CreateCommand": created},
        "HostConfig": {"NetworkMode": mode, "PortBindings": bindings},
        "NetworkSettings": {"Networks": {mode: {"Aliases": [name], "IPAMConfig": None}}},
    }


@pytest.mark.parametrize(
    ("lists", "expected"),
    [
        (["a=http://a:1", "b=http://b:1"], ["a", "b"]),
        (["", ""], ["a", "b"]),
        (["a=http://a:1", "a=http://a:1,b=http://b:1", "c=http://c:1"], ["ab", "c"]),
        (["a=http://a:1", "$PEERS"], ["ab"]),
    ],
)
def test_containers_are_grouped_by_their_peers(lists, expected):
    found = [
        inspected(name, "etcd", *(["--initial-cluster", it] if it else []))
        for name, it in zip("abc", lists, strict=False)
    ]
    assert ["".join(names) for names in engine.group_by_cluster(found)] == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [("cd /\nexec /bin/etcd \\\n --name a", True), ("echo waiting for etcd\netcdctl put a b", False)],
)
def test_a_start_script_shows_whether_a_container_is_a_server(text, expected):
    found = inspected("a", "/start.sh") | {"Config": {"Image": "etcd"}}
    assert engine.is_etcd(engine.with_files(found, lambda _: text)) is expected


def test_single_members_behind_scripts_are_separate_clusters():
    found = [inspected("a", "sh", "-c", "exec etcd"), inspected("b", "/start.sh")]
    assert engine.group_by_cluster([engine.with_files(it, lambda _: "exec etcd") for it in found]) == [["a"], ["b"]]
    assert engine.group_by_cluster([engine.with_files(it, lambda _: "") for it in found]) == [["a", "b"]]


@pytest.mark.parametrize(
    ("peer", "mode", "is_published"),
    [
        ("10.0.0.1:12380", "bridge", True),
        ("a:2380", "app", False),
        ("a:2380", "slirp4netns", True),
        ("10.0.0.1:12380", "host", False),
    ],
)
def test_a_helper_takes_published_ports_only_if_the_member_is_reached_there(peer, mode, is_published):
    found = inspected("a", "etcd", f"--initial-advertise-peer-urls=http://{peer}", mode=mode, ports=(12379, 12380))
    assert bool(container_network.published_ports(found)) is is_published


@pytest.mark.parametrize(
    ("command", "text"),
    [
        (
            "etcd --config-file /etc/etcd",
            "# initial-advertise-peer-urls: x\ninitial-advertise-peer-urls: 'http://h:12380'",
        ),
        ("sh /start.sh", "exec etcd \\\n --initial-advertise-peer-urls http://h:${PORT}"),
    ],
)
def test_a_published_port_is_found_in_a_file(command, text):
    found = inspected("a", *command.split(), ports=(12379, 12380)) | {"Config": {"Env": ["PORT=12380"]}}
    assert container_network.published_ports(engine.with_files(found, {command.split()[-1]: text}.get))


def test_podmans_static_address_is_read_from_its_command():
    found = inspected("a", "etcd", mode="net", created=["podman", "run", "--network", "net", "--ip", "10.89.0.5"])
    assert container_network.fixed_address(found, "net") == "10.89.0.5"


def load(tmp_path, hosts):
    (path := tmp_path / "requorum.yaml").write_text(f"schema: requorum/Inventory/v1\ncluster: c\nhosts: {{{hosts}}}\n")
    return inventory.load(path).hosts[0]


@pytest.mark.parametrize(
    ("name", "entry"),
    [
        ("etcd-0", {"statefulset": "ns/etcd", "context": "a", "helper_image": "r:5000/python:3"}),
        ("etcd-0", {"statefulset": "ns/etcd", "pod_overlay": {"metadata": {"labels": {"a": "b"}}}}),
        ("db", {"container": "app-etcd-1", "engine": "podman"}),
        ("db", {"container": "etcd", "address": "db", "user": "admin"}),
    ],
)
def test_an_entry_is_written_as_it_is_read(tmp_path, name, entry):
    host = load(tmp_path, f"{name}: {entry}")
    assert entries.connection(host) == entry
    assert host.address.uses_ssh == ("address" in entry)


@pytest.mark.parametrize(
    "hosts",
    [
        "etcd-0: {statefulset: etcd}",
        "node1: {statefulset: ns/etcd}",
        "etcd-0: {statefulset: ns/etcd, container: a}",
        "a: {container: --privileged}",
        "a: {container: a, helper_image: -v}",
        "a: {container: a, etcd: {unit: b}}",
        "a: {context: b}",
        "etcd-0: {statefulset: ns/etcd, pod_overlay: {kind: Pod}}",
        "etcd-0: {statefulset: ns/etcd, pod_overlay: {spec: {containers: []}}}",
        "etcd-0: {statefulset: ns/etcd, pod_overlay: {metadata: {labels: [a]}}}",
    ],
)
def test_an_invalid_entry_names_its_line(tmp_path, hosts):
    with pytest.raises(UsageError, match="line 3"):
        load(tmp_path, hosts)


@pytest.mark.parametrize(
    "options", [{"statefulset": "a/b/c"}, {"statefulset": "a", "compose": "b"}, {"containers": "-f"}], ids=str
)
def test_an_invalid_selection_is_refused(options):
    with pytest.raises(UsageError):
        WorkloadSelection(**options)
