"""Judge decoding, decryption and extraction by a real API server and kubectl."""

import json

import pytest

from lab.servers import apiserver
from lab.tools import kubernetes
from requorum.features.objects import for_apply
from requorum.features.rehearsal.cluster import free_ports
from requorum.survey.kubernetes import decoding, encryption, fields, keys, protobuf
from tests.features.objects.kind_samples import samples
from tests.fixtures.kubernetes import DIRECTORY, ENCRYPTION, comparable, create_widget, kubectl, read_all

pytestmark = pytest.mark.slow


def as_stream(objects):
    return "\n".join(map(json.dumps, objects))


def stored_kinds(server):
    """Return the apiVersion and the accepted names of each kind that can be watched, and is therefore stored."""
    found = {}
    for line in kubectl(server, "api-resources --verbs=watch --no-headers").splitlines():
        *names, version, _, kind = line.replace(",", " ").split()
        found.setdefault(kind, (version, names))
    return found


def read_objects(server, prefix=b"/registry/"):
    keyring = encryption.load(ENCRYPTION)
    decoded = {
        key: decoding.decode(key, value, keyring)
        for key, value in read_all(server)[1].items()
        if key.startswith(prefix)
    }
    assert not {key: item.problems for key, item in decoded.items() if item.problems}
    assert {key.removeprefix(prefix).split(b"/")[0] for key, item in decoded.items() if not item.name} <= {
        b"ranges",
        b"peerserverleases",
    }
    # The server keeps renewing its own Lease.
    return {
        item.name: item.object for item in decoded.values() if item.name and not item.name.name.startswith("apiserver-")
    }


@pytest.fixture(scope="module", params=[kubernetes.VERSION, kubernetes.RECENT, kubernetes.NEWEST])
def server(request, etcd_dir, tmp_path_factory):
    flags = {"encryption-provider-config": ENCRYPTION}
    with apiserver.running(tmp_path_factory.mktemp("api"), etcd_dir, request.param, flags) as running:
        kubectl(running, "apply -f -", (DIRECTORY / "shop.yaml").read_text())
        create_widget(running, "shop", "gear")
        versions = {kind: version for kind, (version, _) in stored_kinds(running).items()}
        ca, url = (running.directory / "pki/ca.pem").read_text(), f"https://127.0.0.1:{free_ports(1)[0]}"
        kubectl(running, "create -f -", as_stream(samples(versions, ca, url)))
        kubectl(running, "wait --for=condition=Established crd --all")
        gadget = {"apiVersion": "example.com/v1", "kind": "Gadget", "metadata": {"name": "sample"}}
        running.request("POST", "/apis/example.com/v1/gadgets", gadget)
        yield running


def test_every_stored_kind_passes_kubectl_diff(server):
    listed, objects = stored_kinds(server), read_objects(server)
    assert {name.kind for name in objects} == listed.keys()
    assert all(name.matches(word, ["wd"]) for name in objects for word in listed[name.kind][1])
    assert objects.keys() <= {keys.parse(key) for key in read_all(server)[1]}
    prepared = for_apply.prepare(objects.values(), keep_all=True).objects
    assert kubectl(server, "diff -f -", as_stream(prepared)) == ""

    # kubectl diff overlooks a missing field, so also compare whole objects.
    served = json.loads(kubectl(server, "get -o json --show-managed-fields -f -", as_stream(prepared)))["items"]
    by_uid = {obj["metadata"]["uid"]: obj for obj in served}
    differences = []
    for name, obj in objects.items():
        expected = by_uid[obj["metadata"]["uid"]]
        if obj["apiVersion"] != expected["apiVersion"]:
            obj = protobuf.as_version(obj, expected["apiVersion"])
        ours, theirs = comparable(obj), comparable(expected)
        differences += [
            f"{name.title}: {ours.get(key)} != {theirs.get(key)}"
            for key in ours | theirs
            if ours.get(key, ...) != theirs.get(key, ...)
        ]
    assert not differences, "\n".join(differences)


def test_each_provider_is_decrypted(server):
    providers = {value.split(b":")[2] for value in read_all(server)[1].values() if value.startswith(keys.ENCRYPTED)}
    assert providers == {b"aescbc", b"aesgcm", b"secretbox"}
    assert {"Secret shop/tls", "ConfigMap shop/settings", "Widget shop/gear"} <= {
        name.title for name in read_objects(server)
    }


@pytest.mark.parametrize(
    "command", ["apply", "apply --validate=false", "apply --server-side --force-conflicts", "replace"]
)
def test_hidden_secret_is_never_stored(server, command):
    before = [obj for obj in read_objects(server).values() if fields.is_secret(obj)]
    hidden = [fields.hide_secret(obj) for obj in for_apply.prepare(before).objects]
    renamed = [{**obj, "metadata": {**obj["metadata"], "namespace": "default"}} for obj in hidden]
    result = server.kubectl(*command.split(), "-f", "-", stdin=as_stream(hidden + renamed))
    assert (len(hidden), result.returncode, result.stdout) == (2, 1, "")
    assert [obj for obj in read_objects(server).values() if fields.is_secret(obj)] == before


def test_every_kind_can_be_created_in_an_empty_cluster_with_another_prefix(server, request):
    def restart(prefix):
        server.stop()
        server.flags["etcd-prefix"] = prefix
        server.start()

    def extract(prefix):
        objects = read_objects(server, prefix)
        ours = [
            obj
            for name, obj in objects.items()
            if name.namespace == "shop" or name.name.endswith(("shop", "sample", "s.example.com"))
        ]
        return for_apply.prepare(ours, keep_all=True).objects

    original = extract(b"/registry/")
    specs = {obj["metadata"]["name"]: obj["spec"] for obj in original if obj["kind"] == "Service"}
    assert [specs[name].get("clusterIP") for name in ("headless", "chosen", "web")] == ["None", "10.96.0.10", None]
    assert [specs[name]["ports"][0].get("nodePort") for name in ("chosen", "sample")] == [30001, None]
    request.addfinalizer(lambda: restart("/registry"))
    restart("/tenants/blue")
    first = server.kubectl(
        "apply", "-f", "-", stdin=as_stream(obj for obj in original if obj["apiVersion"] != "example.com/v1")
    )
    assert first.returncode == 0, first.stderr
    kubectl(server, "wait --for=condition=Established crd --all")
    kubectl(server, "apply -f -", as_stream(original))
    assert extract(b"/tenants/blue/") == original
