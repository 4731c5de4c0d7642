"""Where etcd credentials come from, and which input is rejected."""

import contextlib
import os
from pathlib import Path
from random import Random

import pytest

from requorum.base.errors import UsageError
from requorum.cli.terminal import current_call
from requorum.etcd.mvcc import users
from requorum.etcd.protowire import WireError
from requorum.operations.credentials import EtcdAuth, read_password, resolve


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["", "\n", "\r\n", "\n\n"])
def test_password_file_is_decoded_without_trailing_newlines(tmp_path, encoding, end):
    (tmp_path / "file").write_bytes(f" pä:ss {end}".encode(encoding))
    assert read_password(tmp_path / "file") == " pä:ss "


@pytest.mark.parametrize(
    "content", [b"", b"\n", b"hunter2\nmore", b"hunter2\0", b"hunter2\xff", b"hunter2" * 600], ids=len
)
def test_bad_password_file_is_rejected_without_revealing_it(tmp_path, content):
    (tmp_path / "file").write_bytes(content)
    with pytest.raises(UsageError) as raised:
        read_password(tmp_path / "file")
    assert "hunter2" not in raised.value.message


def test_password_from_a_pipe_can_be_read_twice():
    reading, writing = os.pipe()
    os.write(writing, b"pw\n")
    os.close(writing)
    assert [read_password(Path(f"/dev/fd/{reading}")) for _ in range(2)] == ["pw", "pw"]
    os.close(reading)


@pytest.mark.parametrize(
    ("options", "environ", "expected"),
    [
        ({}, {}, None),
        ({}, {"ETCDCTL_USER": "admin"}, None),
        ({}, {"ETCDCTL_USER": "admin:a:b"}, ("admin", "a:b")),
        ({}, {"ETCDCTL_USER": "admin:old", "ETCDCTL_PASSWORD": "new"}, ("admin", "new")),
        ({}, {"ETCDCTL_PASSWORD": "pw"}, ("root", "pw")),
        ({}, {"ETCDCTL_CERT": "missing", "ETCDCTL_KEY": "missing"}, ("", "")),
        ({"password": "own"}, {"ETCDCTL_USER": "admin:pw"}, ("admin", "own")),
        ({"user": "ops", "prompt": str.upper}, {"ETCDCTL_USER": "admin:pw"}, ("ops", "OPS")),
        ({"ask": True, "prompt": str.upper}, {"ETCDCTL_PASSWORD": "pw"}, ("root", "ROOT")),
        ({"cert": "/on/hosts", "key": "/on/hosts"}, {"ETCDCTL_PASSWORD": "pw"}, ("", "")),
    ],
)
def test_options_override_environment_variables(options, environ, expected):
    credentials = resolve(EtcdAuth(**options), environ)
    assert (credentials and (credentials.user, credentials.password)) == expected


@pytest.mark.parametrize(
    "options",
    [
        {"user": "root:hunter2"},
        {"user": "root"},
        {"ask": True},
        {"password": "hunter2\0"},
        {"password": "hunter2", "ask": True},
        {"password_file": Path("/dev/zero")},
        {"password_file": Path("/")},
        {"cert": "/only"},
        {"cert": "missing", "key": "missing"},
        {"cert": __file__, "key": __file__},
    ],
)
def test_invalid_options_are_rejected_without_revealing_the_password(options):
    with pytest.raises(UsageError) as raised:
        resolve(EtcdAuth(**options), {})
    assert "hunter2" not in raised.value.message


def test_suggested_commands_repeat_the_options():
    current_call.remember(["-i", "prod.yaml", "--etcd-user", "ops", "--ask-etcd-pass"])
    try:
        for command in ("requorum resume 20260101-000000-abcd", "requorum check -i prod.yaml"):
            assert current_call.add_to_commands(command) == f"{command} --etcd-user ops --ask-etcd-pass"
    finally:
        current_call.remember(())


def test_fuzzed_input_raises_only_our_errors(tmp_path):
    random = Random(1)
    for _ in range(500):
        raw = random.choice([b"", b"\xff\xfe", b"\x12", b"\x1a\x04root"]) + random.randbytes(random.randrange(12))
        (tmp_path / "file").write_bytes(raw)
        with contextlib.suppress(UsageError):
            read_password(tmp_path / "file")
        with contextlib.suppress(WireError):
            users.decode(raw)
