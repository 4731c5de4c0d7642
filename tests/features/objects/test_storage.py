"""Name, decode, decrypt, hide and prepare the stored values of a real API server."""

import base64
import copy
import json
import random
import subprocess
import sys

import pytest
import yaml

from requorum.base.errors import UsageError
from requorum.features.objects import for_apply
from requorum.survey.kubernetes import decoding, encryption, fields, keys
from tests.fixtures import kubernetes, store

CONFIG = kubernetes.ENCRYPTION.read_text()
FIRST_KEY = CONFIG.partition("secret: ")[2].split()[0]
VAULTS = [b"/registry/%s/default/vault" % path for path in (b"secrets", b"configmaps", b"example.com/widgets")]
WIDGET = b'{"apiVersion":"example.com/v1","kind":"Widget","metadata":{}}'


def field(number, content):
    return bytes([number << 3 | 2, len(content)]) + content


def envelope(version, kind, raw=b"\n\0"):
    return b"k8s\0" + field(1, field(1, version) + field(2, kind)) + field(2, raw)


def codes(decoded):
    return [problem.code for problem in decoded.problems]


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    return kubernetes.unpack(tmp_path_factory.mktemp("shop"))


@pytest.fixture
def objects(stored):
    decoded = [decoding.decode(*pair) for pair in stored.values["changed"].items()]
    assert not any(item.problems for item in decoded)
    return {item.name.title: item.object for item in decoded if item.name}


@pytest.mark.parametrize(
    ("key", "value", "title"),
    [
        (b"/registry/minions/a", b"", "Node a"),
        (b"/registry/services/endpoints/a/b", b"", "Endpoints a/b"),
        (b"/registry/pods/registry/secrets", b"", "Pod registry/secrets"),
        (b"/kubernetes.io/ingress/a/b", b"", "Ingress a/b"),
        (b"/blue/registry/controllers/a/b", b"", "ReplicationController a/b"),
        (b"/registry/example.com/widgets/a/b", WIDGET, "Widget a/b"),
        (b"/registry/example.com/secrets/a/b", b"k8s:enc:", "secrets.example.com a/b"),
        (b"/blue/example.com/widgets/b", WIDGET, "Widget b"),
        (b"/blue/secrets/a/b", b"k8s:enc:", "Secret a/b"),
        (b"/blue.example.com/secrets/a/b", b"k8s:enc:", "Secret a/b"),
        (b"/registry/blue/secrets/a/b", envelope(b"v1", b"Secret"), "Secret a/b"),
        (b"/openshift.io/routes/a/b", envelope(b"route.openshift.io/v1", b"Route"), "Route a/b"),
        (b"/app/secrets/a/b", b"text", None),
        (b"/registry/masterleases/192.0.2.1", envelope(b"v1", b"Endpoints"), None),
        (b"/registry/pods/a/\xff", b"", None),
        (b"compact_rev_key", b"1", None),
    ],
)
def test_key_is_named(key, value, title):
    name = keys.parse(key, value)
    assert (name and name.title) == title


def test_kind_is_matched_as_in_kubectl():
    name = keys.parse(b"/registry/deployments/a/b")
    assert all(map(name.matches, ["deploy", "Deployment", "deployments.apps", "deployment.v1.apps"]))
    assert not any(map(name.matches, ["", "ds", "deployments.example.com"]))
    assert keys.parse(b"/registry/example.com/policies/b").matches("Policy.example.com")


def test_protobuf_is_imported_lazily():
    code = "import sys; from requorum.features.objects import for_apply; "
    code += "from requorum.survey.kubernetes import decoding; sys.exit('google.protobuf' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)


def test_objects_equal_kubectls(stored, objects):
    by_uid = {obj["metadata"]["uid"]: obj for obj in objects.values()}
    for served in stored.served:
        assert by_uid[served["metadata"]["uid"]] == kubernetes.comparable(served)


@pytest.mark.parametrize(
    ("value", "code", "partial"),
    [
        (envelope(b"v1", b"Novelty"), "unknown-kind", False),
        (envelope(b"v1", b"Secret", b"\n\0" + field(15, b"new")), "unknown-field", True),
        (envelope(b"v1", b"Secret", field(1, field(1, b"\xff"))), "malformed", True),
        (envelope(b"v1", b"Secret") + field(3, b"gzip"), "unknown-encoding", False),
        (envelope(b"v1", b"Secret")[:-1], "malformed", False),
        (keys.CBOR, "unknown-encoding", False),
        (b"", "unknown-encoding", False),
        (b"{}", "malformed", False),
        pytest.param(b'{"a":' * 200 + b"0" + b"}" * 200, "malformed", False, id="deep"),
        (b"k8s:enc:kms:v2:vault:x", "kms-unsupported", False),
        (b"k8s:enc:other:v1:a:x", "unknown-encoding", False),
        (b"k8s:enc:aescbc:v1:a:x", "encrypted", False),
    ],
)
def test_undecoded_data_is_reported(value, code, partial):
    decoded = decoding.decode(b"/registry/secrets/a/b", value)
    assert (codes(decoded), decoded.object is not None) == ([code], partial)


def test_damaged_values_raise_nothing(stored):
    rng, keyring = random.Random(store.SEED or 1), encryption.load(kubernetes.ENCRYPTION)
    pairs = [*stored.values["changed"].items(), *[(key, stored.values["encrypted"][key]) for key in VAULTS] * 8]
    for key, value in rng.choices(pairs, k=3000):
        at = rng.randrange(min(len(value), rng.choice([60, 1 << 20])))
        decoded = decoding.decode(key, value[:at] + rng.choice([b"", rng.randbytes(1) + value[at + 1 :]]), keyring)
        if decoded.object:
            json.dumps([fields.hide_secret(obj) for obj in for_apply.prepare([decoded.object]).objects])
        else:
            assert decoded.problems


@pytest.mark.parametrize("key", VAULTS)
@pytest.mark.parametrize(
    ("config", "expected"),
    [
        pytest.param(CONFIG.encode(), [], id="right"),
        pytest.param(CONFIG.replace("\n", "\r\n").encode("utf-16"), [], id="windows"),
        pytest.param(json.dumps(yaml.safe_load(CONFIG), indent="\t").encode(), [], id="json"),
        pytest.param(
            CONFIG.replace("keys:", f"keys:\n      - {{name: key1, secret: {'A' * 43}=}}").encode(), [], id="second"
        ),
        pytest.param(CONFIG.replace("secret: d", "secret: e").encode(), ["wrong-key"], id="wrong"),
        pytest.param(CONFIG.replace("key1", "key2").encode(), ["wrong-key"], id="rotated"),
    ],
)
def test_only_the_right_key_decrypts(stored, tmp_path, key, config, expected):
    (tmp_path / "config").write_bytes(config)
    decoded = decoding.decode(key, stored.values["encrypted"][key], encryption.load(tmp_path / "config"))
    assert (codes(decoded), decoded.object is None) == (expected, bool(expected))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("EncryptionConfiguration", "Pod"),
        ("providers:", "provider:"),
        ("aescbc", FIRST_KEY),
        ("secret: ", "secret: !"),
        ("secret: ", "secret: AAAA"),
        ("secret: ", "secret: é"),
        ("secret: ", "secret:"),
        ("name: ", "nam: "),
    ],
)
def test_bad_configuration_is_rejected_without_quoting_a_key(tmp_path, old, new):
    (tmp_path / "config").write_text(CONFIG.replace(old, new))
    with pytest.raises(UsageError) as raised:
        encryption.load(tmp_path / "config")
    assert FIRST_KEY[:12] not in raised.value.message


def test_secret_is_hidden_in_data_and_annotations(objects):
    secret = objects["Secret shop/tls"]
    hidden = json.dumps(fields.hide_secret(secret))
    for form in (kubernetes.PASSWORD, base64.b64encode(kubernetes.PASSWORD.encode()).decode()):
        assert form in json.dumps(secret)
        assert form not in hidden
    assert fields.hide_secret({**secret, "data": {"password": ""}}, secret)["data"] == {"password": fields.CHANGED}


def test_namespace_is_ordered_without_what_controllers_create(objects):
    chosen = [obj for title, obj in objects.items() if " shop" in title or "widgets." in title]
    before = copy.deepcopy(chosen)
    prepared = for_apply.prepare(chosen)
    order = " ".join(obj["kind"] for obj in prepared.objects)
    assert order == "Namespace CustomResourceDefinition Secret ConfigMap Service Deployment Deployment Widget"
    assert prepared.objects[5]["spec"]["replicas"] == 0
    assert all(
        obj["metadata"].keys() <= {"name", "namespace", "labels"} and "status" not in obj for obj in prepared.objects
    )
    assert len(prepared.objects) + len(prepared.left_out) == len(chosen)
    assert [note.code for note in prepared.notes] == ["needs-definition"]
    assert chosen == before


def test_owned_secret_is_kept_and_refers_only_to_a_live_owner(objects):
    secret, widget = objects["Secret shop/tls"], objects["Widget shop/gear"]
    uid = widget["metadata"]["uid"]
    secret["metadata"]["ownerReferences"] = [{"kind": "Widget", "name": "gear", "uid": uid, "controller": True}]
    for chosen, live, stays in [([secret], [], False), ([secret], [uid], True), ([secret, widget], [uid], False)]:
        assert ("ownerReferences" in for_apply.prepare(chosen, live_uids=live).objects[0]["metadata"]) == stays


@pytest.mark.parametrize(
    ("text", "kept", "code"),
    [
        ("apiVersion: batch/v1, kind: Job, status: {conditions: [{type: Complete, status: 'True'}]}", 0, "finished"),
        ("kind: Pod, spec: {restartPolicy: Never}, status: {phase: Succeeded}", 1, "finished"),
        ("kind: Endpoints", 0, "generated"),
        ("kind: PersistentVolumeClaim, spec: {volumeName: a}", 1, "needs-volume"),
        ("kind: Secret, type: kubernetes.io/service-account-token, data: {token: YQ==}", 1, "token-removed"),
        ("apiVersion: batch/v1beta1, kind: CronJob", 1, "prerelease-version"),
    ],
)
def test_surprises_are_noted(text, kept, code):
    prepared = for_apply.prepare([{"apiVersion": "v1", "metadata": {"name": "a"}, **yaml.safe_load(f"{{{text}}}")}])
    assert (len(prepared.objects), [note.code for note in prepared.left_out + prepared.notes]) == (kept, [code])


@pytest.mark.parametrize(("request_fields", "version"), [({}, "v1"), ({"deviceClassName": "a"}, "v1beta1")])
def test_version_of_the_client_is_used_if_the_fields_fit(request_fields, version):
    claim = {
        "apiVersion": "resource.k8s.io/v1beta1",
        "kind": "ResourceClaim",
        "metadata": {"labels": {"a": "b"}, "managedFields": [{"apiVersion": "resource.k8s.io/v1"}]},
        "spec": {"devices": {"requests": [{"name": "a", **request_fields}]}},
    }
    assert for_apply.prepare([claim]).objects[0]["apiVersion"] == f"resource.k8s.io/{version}"
