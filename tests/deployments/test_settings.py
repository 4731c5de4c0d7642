"""Parsing env files, flags and config files as etcd and systemd do, and editing only the requested settings."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from requorum.base.errors import RequorumError
from requorum.deployments import envfile, settings

KUBESPRAY = """# Environment file for etcd
ETCD_DATA_DIR=/var/lib/etcd
ETCD_INITIAL_CLUSTER_STATE=existing
ETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd
ETCD_INITIAL_CLUSTER=etcd1=https://10.0.0.1:2380,etcd2=https://10.0.0.2:2380
; another comment
ETCD_UNSUPPORTED_ARCH="arm64"
"""


def test_kubespray_env_file_is_parsed() -> None:
    variables = envfile.parse(KUBESPRAY)
    assert variables["ETCD_INITIAL_CLUSTER"] == "etcd1=https://10.0.0.1:2380,etcd2=https://10.0.0.2:2380"
    assert variables["ETCD_UNSUPPORTED_ARCH"] == "arm64"
    assert len(variables) == 5


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("A=b\n", "b"),
        ("A = b \n", "b"),
        ("  A=b c\n", "b c"),
        ('A="b c"\n', "b c"),
        ("A='b \"c'\n", 'b "c'),
        ('A="b\\"c"\n', 'b"c'),
        ("A=b\\\nc\n", "bc"),
        ("A=b\nA=c\n", "c"),
        ("A=\n", ""),
        ("A=b", "b"),
        ("A=b # no comment\n", "b # no comment"),
        ('A="b\nc"\n', "b\nc"),
    ],
)
def test_env_file_syntax_matches_systemd(text: str, value: str) -> None:
    """The rules are in systemd.exec(5)."""
    assert envfile.parse(text) == {"A": value}


def test_comments_and_invalid_lines_are_skipped() -> None:
    """An equals sign or a quote in a comment must not affect the next line."""
    assert envfile.parse("# it's A=1\n;B=\"\nnonsense\n=x\n1C=2\nD=3\n") == {"D": "3"}


def test_edit_changes_lines_in_place_and_appends_new_variables() -> None:
    edited = envfile.edit(KUBESPRAY, {"ETCD_INITIAL_CLUSTER_TOKEN": "t-1", "ETCD_NEW": "a b"})
    assert edited == KUBESPRAY.replace("TOKEN=k8s_etcd", "TOKEN=t-1") + 'ETCD_NEW="a b"\n'


def test_edit_changes_the_last_assignment() -> None:
    """systemd uses the last assignment to a variable."""
    assert envfile.edit("A=1\nA=2\n", {"A": "3"}) == "A=1\nA=3\n"


@given(
    st.text(),
    st.dictionaries(st.from_regex(r"[A-Z][A-Z_]{0,8}", fullmatch=True), st.text("ab $'\"\\\t=#;`é"), max_size=3),
)
def test_editing_any_file_preserves_the_other_variables(text: str, changes: dict[str, str]) -> None:
    before = envfile.parse(text)
    assert envfile.parse(envfile.edit(text, changes)) == before | changes


def test_every_flag_syntax_is_parsed() -> None:
    argv = [
        "/usr/bin/etcd",
        "--name=m1",
        "--data-dir",
        "/data",
        "-wal-dir=/wal",
        "--client-cert-auth",
        "--quota-backend-bytes=8",
    ]
    values = settings.from_flags(argv)
    assert values == {
        "name": "m1",
        "data-dir": "/data",
        "wal-dir": "/wal",
        "client-cert-auth": "true",
        "quota-backend-bytes": "8",
    }


def test_changed_flags_keep_their_position() -> None:
    argv = ["etcd", "--initial-cluster-state", "new", "--name=m1", "--initial-cluster-token=old", "--client-cert-auth"]
    edited = settings.with_flags(argv, {"initial-cluster-state": "existing", "initial-cluster-token": "t"})
    assert edited == [
        "etcd",
        "--initial-cluster-state=existing",
        "--name=m1",
        "--initial-cluster-token=t",
        "--client-cert-auth",
    ]


@given(st.lists(st.text("ab-= $", max_size=8)), st.dictionaries(st.text("ab-"), st.text("ab")))
def test_arbitrary_command_lines_do_not_crash(argv: list[str], changes: dict[str, str]) -> None:
    settings.from_flags(argv)
    settings.with_flags(argv, changes)


@given(st.binary(max_size=200))
def test_invalid_config_file_error_names_the_file(raw: bytes) -> None:
    reason = ""
    try:
        settings.from_yaml(raw, "etcd.yaml")
    except RequorumError as err:
        reason = err.message
    assert not reason or "etcd.yaml" in reason


def test_tls_sections_map_to_flag_names() -> None:
    raw = b"peer-transport-security: {cert-file: p.pem}\nclient-transport-security: {cert-file: c.pem, key-file: k}\nname: m1\n"
    values = settings.from_yaml(raw, "etcd.yaml")
    assert values == {"name": "m1", "cert-file": "c.pem", "key-file": "k", "peer-cert-file": "p.pem"}


@pytest.mark.parametrize(
    ("data", "on"),
    [
        ({"experimental-initial-corrupt-check": "true"}, True),
        ({"experimental-initial-corrupt-check": True}, True),
        ({"feature-gates": "Other=false,InitialCorruptCheck=true"}, True),
        ({}, False),
    ],
)
def test_initial_corrupt_check_is_detected(data: dict[str, object], on: bool) -> None:
    """etcd 3.5 uses a flag, and 3.6 uses a feature gate."""
    assert settings.member_config({"data-dir": "/d", **data}, "x").corrupt_check is on
