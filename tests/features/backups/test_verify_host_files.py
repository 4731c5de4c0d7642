"""No secret reaches config.tar, and no key material is read to list an EncryptionConfiguration."""

import base64
import io
import json
import tarfile

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from requorum.base.errors import RequorumError
from requorum.features.backups.commands import encryption_keys, host_files
from requorum.features.backups.redaction import remove_secrets
from requorum.features.rehearsal import cluster
from requorum.hosts.connection import LocalConnection
from requorum.operations import hosts

SECRETS = [
    "ETCDCTL_USER=root:hunter2",
    "export ETCD_ROOT_PASSWORD='a\nhunter2'",
    "ETCD_ROOT_PASSWORD=a hunter2",
    "ETCD_ROOT_PASSWORD=a -hunter2",
    "ETCDCTL_PASSWORD = a\\\nhunter2",
    'Environment="A=1" "DD_KEY=a hunter2"',
    "HTTPS_PROXY=http://me:hunter2@proxy:3128",
    "HOOK=https://chat.example/hunter2",
    "ExecStart=/bin/etcd --discovery-password hunter2 --name a",
    "ExecStart=/bin/etcd --discovery-password \\\n  hunter2",
    "ExecStartPost=etcdctl --user root:hunter2 endpoint health",
    "ExecStartPost=etcdctl user add root:hunter2",
    "ExecStartPre=docker login -u me -p hunter2",
    "SetCredential=root:hunter2",
    "# root's password is hunter2",
    "discovery-password: >\n  hunter2\nname: a",
    "env:\n- value: |\n    hunter2\n  name: ETCDCTL_PASSWORD",
    '{"env": [{"name": "OTHER", "value": "hunter2"}]}',
    "command:\n- --password\n- hunter2",
    "httpHeaders: [{name: Authorization, value: Basic hunter2}]",
    "-----BEGIN EC PRIVATE KEY-----\nhunter2\n-----END EC PRIVATE KEY-----",
]
HARMLESS = [
    "ETCD_INITIAL_CLUSTER_TOKEN=k8s\nETCD_INITIAL_CLUSTER=A=https://a:2380,B=https://b:2380\nETCD_KEY_FILE=/ssl/a.pem\n",
    "[Service]\nLimitNOFILE=40000\nEnvironment=DIR=/var/lib/etcd\nExecStart=/bin/etcd --initial-cluster-token a\n",
    "command:\n- --initial-cluster=passau=https://passau:2380,compass=https://compass:2380\n- --key-file=/secrets/a\n",
    "docker run --user 0:0 -v /secrets:/secrets:ro etcd\n",
]


@pytest.mark.parametrize("text", SECRETS)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_secret_is_removed(text, encoding):
    assert b"hunter2" not in remove_secrets(text.encode(encoding)).replace(b"\0", b"")


@pytest.mark.parametrize("text", HARMLESS)
def test_settings_are_kept(text):
    assert remove_secrets(text.encode()).decode() == text


@given(
    st.binary(max_size=20), st.lists(st.sampled_from([*HARMLESS, *"\"'\\\n[{&*:-# "])), st.sampled_from(SECRETS[:14])
)
def test_secret_is_removed_after_any_garbage(raw, parts, secret):
    assert b"hunter2" not in remove_secrets(b" " + raw + f"{''.join(parts)}\n{secret}\n".encode())


def entries(raw):
    with tarfile.open(fileobj=io.BytesIO(raw)) as archive:
        return {entry.name: archive.extractfile(entry).read() for entry in archive if entry.isreg()}


def test_keys_are_collected_only_on_request(tmp_path, binaries_dir):
    first, second = cluster.write_configs(tmp_path, 2, binaries_dir, "two")
    second.config.unlink()
    (tmp_path / "key").write_text("private")
    with first.config.open("a") as config:
        config.write(f"discovery-password: hunter2\npeer-transport-security:\n  key-file: {tmp_path}/key\n")
    with hosts.open_cluster(hosts.HostSelection(inventory_path=tmp_path / "inventory.yaml")) as access:
        plain, full = host_files.collect(access), host_files.collect(access, include_secrets=True)
    expected = {f"m1{first.config}": first.config.read_bytes().replace(b"hunter2", b"(removed)")}
    assert entries(plain.config) == entries(full.config) == expected
    assert plain.secrets is None
    assert entries(full.secrets)[f"m1{tmp_path}/key"] == b"private"
    assert [warning.key for warning in plain.problems] == [("host-files-missing", "m2")]


@pytest.mark.slow
@settings(max_examples=20)
@given(
    st.lists(
        st.tuples(st.sampled_from(["aescbc", "secretbox", "kms"]), st.from_regex(r"[a-z0-9]{1,5}", fullmatch=True))
    ),
    st.binary(min_size=32, max_size=32),
    st.sampled_from([json.dumps, yaml.safe_dump, lambda data: yaml.safe_dump(data, default_flow_style=True)]),
)
def test_key_names_are_listed_in_any_style(tmp_path_factory, keys, material, dump):
    secret = base64.b64encode(material).decode()
    providers = [
        {kind: {"name": name} if kind == "kms" else {"keys": [{"secret": secret, "name": name}]}} for kind, name in keys
    ]
    path = tmp_path_factory.mktemp("keys") / "config"
    path.write_text(dump({"resources": [{"resources": ["*.*"], "providers": providers}]}) + "\n# - name: retired\n")
    assert encryption_keys.configured_keys(LocalConnection(), str(path)) == {":".join(key) for key in keys}


def test_alias_is_not_mistaken_for_a_missing_key(tmp_path):
    (tmp_path / "config").write_text("- aescbc:\n    keys: *shared\n")
    with pytest.raises(RequorumError):
        encryption_keys.configured_keys(LocalConnection(), str(tmp_path / "config"))
