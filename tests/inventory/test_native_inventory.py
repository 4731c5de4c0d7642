"""requorum.yaml is strict about types, keeps the text of scalars, and reads back what ``init`` writes."""

import contextlib
import io
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from ruamel.yaml import YAML, YAMLError

from requorum.base.errors import UsageError
from requorum.base.serialization import yaml_writer
from requorum.base.user_input.input_files import Malformed
from requorum.inventory import find, inventory, yaml_tree
from requorum.inventory.fields import Field
from tests.inventories import SCHEMA, refusal, without_ansible, write  # noqa: F401
from tests.limits import examples

HOST = SCHEMA + "hosts:\n  n1:\n"
FULL = f"""{SCHEMA}cluster: demo
tools: ~/etcd
snapshots: [a.db, n1:/b.db]
clusters: {{events: {{unit: etcd-events}}}}
accepted: {{members: {{date: 2026-12-01, reason: geändert}}}}
after_recovery:
  - {{command: [a, b], run_on: n1, timeout: 5}}
hosts:
  n1: &base {{roles: [etcd], port: 22, local: no, ssh_args: [-J, b]}}
  n2: {{<<: *base, port: 23, etcd: {{deployment: process, config: a}}}}
"""


def saved(content):
    return write(Path.cwd(), {"requorum.yaml": content})


def read(content):
    return find.open_inventory(saved(content))


@pytest.mark.parametrize("etcd", ["{}", "{deployment: process, config: a}"])
@pytest.mark.parametrize(("words", "local"), [("no No OFF false 'false' n 0", False), ("yes ON True 'true' y 1", True)])
def test_boolean_spellings_are_accepted(etcd, words, local):
    for word in words.split():
        assert read(f"{HOST}    local: {word}\n    etcd: {etcd}").hosts[0].address.local is local


@pytest.mark.parametrize("text", ["1.10", "007", "0", "0x1F", "1e3", "1_000", "no", "2026-13-01"])
def test_scalars_keep_their_text(text):
    hook = f"after_recovery: [{{command: [a], run_on: {text}, cluster: {text}}}]"
    loaded = read(f"{SCHEMA}cluster: {text}\nhosts: {{{text}: {{user: {text}}}}}\n{hook}")
    values = loaded.cluster, loaded.hosts[0].name, loaded.hosts[0].address.user, loaded.after_recovery.hooks[0].run_on
    assert {(type(value), value) for value in values} == {(str, text)}


@pytest.mark.parametrize(
    ("lines", "key"),
    [
        *(
            (f"    {key}: {{a: b}}", f"hosts.n1.{key}")
            for key in ("address", "user", "key", "python", "roles", "local")
        ),
        *((f"    port: {value}", "hosts.n1.port") for value in ("true", "22.5", "ssh", "65536", "[22]")),
        ("    local: maybe", "hosts.n1.local"),
        ("    address: true", "hosts.n1.address"),
        ("    address: -oX", "hosts.n1.address"),
        ("    Local: no", "hosts.n1.Local"),
        ("    user: a\n    user: b", "hosts.n1.user"),
        ("    user: !vault a", "hosts.n1.user"),
        ('    user: "a\\e[2J"', "hosts.n1.user"),
        ("    <<:\n      port: x", "hosts.n1.port"),
        ("    roles:\n    - etcd\n    - master", "hosts.n1.roles, entry 2"),
        ("    ssh_args: -J b", "hosts.n1.ssh_args"),
        ("    etcd: false", "hosts.n1.etcd"),
        ("    etcd:\n      deployment: static-pod\n      manifest: a", "hosts.n1.etcd.manifest"),
        ("  'n1':", "hosts.n1"),
        ('  "n2\\necho":', "hosts.'n2\\necho'"),
        ("cluster: [a]", "cluster"),
        ("tools: false", "tools"),
        ("snapshots: a.db", "snapshots"),
        ("clusters:\n  events:\n    unit: [a]", "clusters.events.unit"),
        ("accepted: [members]", "accepted"),
        ("accepted:\n  members:\n    reason: [a]", "accepted.members.reason"),
        ("after_recovery:\n- command: [a]\n  timeout: soon", "after_recovery, entry 1, timeout"),
        ("after_recovery:\n- command: [a]\n  run_on:", "after_recovery, entry 1, run_on"),
    ],
)
def test_an_error_names_the_key_and_its_line(lines, key):
    path = saved(HOST + lines)
    assert refusal(path).message.startswith(f"{path}, line {len((HOST + lines).splitlines())}: {key}: ")


def test_an_incomplete_acceptance_does_not_block_a_recovery():
    loaded = read(f"{HOST}accepted:\n  members: {{reason: soon}}\n")
    assert not loaded.accepted
    assert "line 5: accepted.members.date: " in loaded.notes[0]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le"])
def test_byte_order_marks_and_all_line_endings_are_accepted(encoding):
    for end in ("\n", "\r\n", "\r"):
        assert read(("\ufeff" + FULL.replace("\n", end)).encode(encoding)) == read(FULL)


def test_another_encoding_is_reported_with_its_line():
    assert "line 6: not valid UTF-8" in refusal(saved(FULL.encode("latin-1"))).message


def test_yaml_1_2_syntax_is_accepted():
    text = f"%YAML 1.2\n---\n{SCHEMA}hosts:\n  n1: &a.b {{address: fd00::1, port: 022, ssh_args: [:a, no]}}\n  n2: *a.b"
    address = read(text).hosts[1].address
    assert (address.host, address.port, address.ssh_args) == ("fd00::1", 22, (":a", "no"))


WORDS = st.text("a01.e_-+:?,[]{}#&*!|>'\"%@~=< /é", max_size=6) | st.sampled_from(
    ["no", "null", "true", "1e3", "0o7", "<<"]
)


@settings(max_examples=examples(600))
@given(WORDS | st.text(st.characters(min_codepoint=1, codec="utf-8")))
def test_written_strings_read_back(word):
    read_back = Field(yaml_tree.value_of(yaml_tree.parse_native(yaml_writer.config({word: [word]}))))
    assert [entry.argument() for entry in read_back[word].entries()] == [word]


@settings(max_examples=examples(600))
@given(WORDS)
def test_files_from_the_init_of_earlier_releases_read_back(word):
    data, buffer, writer = {"n1": {"user": word}, "ssh_args": [word, word]}, io.StringIO(), YAML()
    writer.default_flow_style = None
    writer.dump(data, buffer)
    with contextlib.suppress(YAMLError):
        if YAML(typ="safe", pure=True).load(buffer.getvalue()) == data:
            assert yaml_tree.value_of(yaml_tree.parse_native(buffer.getvalue())) == data


@settings(max_examples=examples(600))
@given(st.integers(0, len(FULL)), st.integers(0, 8), WORDS | st.text(max_size=3))
def test_any_edit_is_read_or_refused(start, length, insert):
    with contextlib.suppress(Malformed, UsageError):
        inventory.from_tree(
            yaml_tree.parse_native(FULL[:start] + insert + FULL[start + length :]), Path("requorum.yaml")
        )
