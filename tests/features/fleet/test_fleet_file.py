"""Read fleet files, and select their clusters."""

import json
import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from requorum.base.errors import Refused, UsageError
from requorum.base.user_input.input_files import LimitError
from requorum.features.fleet.definition import fleet_file, selection
from requorum.features.fleet.model import Cluster, JobSettings

LABELED = """\
clusters:
  - {inventory: a.yaml, labels: {site: berlin, tier: 1.10, edge: true}}
  - {inventory: b.yaml, labels: {site: paris, example.com/team: ""}}
  - {inventory: c.yaml, priority: 1}
"""


def load(root, text, *inventories):
    for name in inventories:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text("not parsed: [")
    (root / "fleet.yaml").write_text(text)
    return fleet_file.load(root / "fleet.yaml")


def names(fleet):
    return [cluster.name for cluster in fleet.clusters]


def test_defaults_apply_and_a_missing_inventory_stays_listed(tmp_path):
    fleet = load(tmp_path, "clusters: [berlin/inventory/hosts.ini]")
    assert fleet.clusters == (Cluster(name="berlin", inventory=tmp_path / "berlin/inventory/hosts.ini"),)
    assert (fleet.name, fleet.check_every, fleet.kubernetes) == (tmp_path.name, 86400, JobSettings())


def test_settings_keep_their_text(tmp_path):
    text = "fleet: 007\nevery: {check: 6h, backup: never}\nkubernetes: {cpu: 0.5, node_selector: {a.io/b: true}}\n"
    fleet = load(tmp_path, text + LABELED)
    assert (fleet.name, fleet.check_every, fleet.backup_every) == ("007", 21600, 0)
    assert fleet.kubernetes == JobSettings(cpu="0.5", node_selector={"a.io/b": "true"})


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_file_saved_on_windows_is_read(tmp_path, encoding):
    fleet = load(tmp_path, LABELED)
    assert fleet_file.parse(LABELED.replace("\n", "\r\n").encode(encoding), fleet.path) == fleet


@pytest.mark.parametrize(
    ("pattern", "inventories", "expected"),
    [
        ("*.yaml", ["b.yaml", "a.yaml", ".hidden.yaml"], ["a", "b"]),
        ("s/*/etcd.yaml", ["s/a/etcd.yaml", "s/README", "s/b/other.yaml"], ["a"]),
        ("s/*/*/hosts.ini", ["s/a/prod/hosts.ini"], ["a-prod"]),
        ("s/**/*.yaml", ["s/a/requorum.yaml", "s/a/group_vars/all.yaml", "s/b/c/d.yaml"], ["a", "b-c-d"]),
        ("s/**", ["s/a/hosts", "s/a/hosts~"], ["a"]),
        ("s/*", ["s/a/hosts.ini"], ["a"]),
        ("s/*", ["s/-a\x1b.ini"], ["a_"]),
        ("a[1].yaml", ["a[1].yaml", "a1.yaml"], ["a[1]"]),
    ],
)
def test_glob_names_clusters_after_what_its_wildcards_match(tmp_path, pattern, inventories, expected):
    assert names(load(tmp_path / "not[a]glob", f"clusters: ['{pattern}']", *inventories)) == expected


def test_glob_keeps_a_dangling_link_and_ends_at_a_loop(tmp_path):
    (tmp_path / "loop").symlink_to(".")
    (tmp_path / "gone.ini").symlink_to("nowhere")
    assert names(load(tmp_path, "clusters: ['**/*.ini']", "a.ini")) == ["a", "gone"]


def test_plain_entry_refines_the_globs_that_match_it(tmp_path):
    text = """clusters:
      - {inventory: s/../s/b/x.ini, priority: 5, labels: {tier: gold}}
      - {inventory: s/*/x.ini, priority: 1, labels: {site: berlin, tier: plain}}
      - {inventory: s/a/*.ini, management: true}
      - {inventory: s/a/x.ini, cluster: events, priority: 0}
    """
    fleet = load(tmp_path, text, "s/a/x.ini", "s/b/x.ini")
    assert [(found.name, found.priority, found.management, *found.labels.values()) for found in fleet.clusters] == [
        ("b", 5, False, "berlin", "gold"),
        ("a", 1, True, "berlin", "plain"),
        ("a-events", 0, True, "berlin", "plain"),
    ]


def test_glob_without_a_match_is_an_error_by_default(tmp_path):
    with pytest.raises(UsageError, match="no inventory matches 'sites/"):
        load(tmp_path, "clusters: [a.yaml, sites/*.yaml]")


def test_inventory_with_two_names_is_noted(tmp_path):
    (note,) = load(tmp_path, "clusters: [a.ini, {inventory: a.ini, name: b}]").notes
    assert note.endswith("a, b")


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("- other/a.yaml", "two clusters are named 'a'"),
        ("- {inventory: '*', name: x}", "a glob cannot have a name"),
        ("- {name: x}", "must have an `inventory`"),
        ("- [b]", "expected a string"),
        ('- "b\\0"', "control character"),
        ("- {inventory: b, priorty: 1}", "unknown key"),
        ("- {inventory: b, priority: high}", "whole number"),
        ("- {inventory: b, name: --yes}", "hyphen"),
        ("- {inventory: b, labels: {site=berlin}}", "label's key"),
        ("- {inventory: b, management: maybe}", "true or false"),
        ("clusters: []", "repeated key"),
        ("schema: requorum/Fleet/v2", "unknown value"),
        ("every: 1d", "expected a mapping"),
        ("every: {check: 5}", "invalid duration"),
        ("every: {backup: 2y}", "between"),
        ("kubernetes: {namespace: Ops}", "lowercase"),
        ("kubernetes: {memory: 256m}", "quantity"),
        ("kubernetes: {node_selector: {a: b c}}", "Kubernetes label"),
        ('kubernetes: {ssh_secret: "KEY\\nKEY"}', "ssh_secret: expected the name of a Secret[^K]*$"),
    ],
)
def test_mistake_is_reported_with_its_line(tmp_path, line, problem):
    with pytest.raises(UsageError, match=f"fleet.yaml, line 3: .*{problem}"):
        load(tmp_path, f"clusters:\n- a.yaml\n{line}\n")


@pytest.mark.parametrize(("text", "problem"), [("", "at least one cluster"), ("hosts: {a: {}}", "found an inventory")])
def test_other_document_is_rejected(tmp_path, text, problem):
    with pytest.raises(UsageError, match=problem):
        load(tmp_path, text)


@pytest.mark.parametrize("value", ["[" * 200, f"[{'a,' * 10_001}]", f"['{'**/' * 2000}']"], ids=len)
def test_input_limits_apply(tmp_path, value):
    with pytest.raises(LimitError):
        load(tmp_path, f"clusters: {value}")


def test_pipe_is_not_opened(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(LimitError):
        fleet_file.load(tmp_path / "pipe")


def test_writable_default_file_must_be_named(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    fleet = load(tmp_path, LABELED)
    assert fleet_file.load(None) == fleet
    fleet.path.chmod(0o666)
    with pytest.raises(Refused) as raised:
        fleet_file.load(None)
    assert "`-f fleet.yaml`" in raised.value.hint
    assert fleet_file.load(fleet.path) == fleet


@pytest.mark.parametrize("suffix", ["", "/hosts"])
@pytest.mark.parametrize("writable", ["s/a", "s/a/hosts"])
def test_writable_match_of_a_glob_must_be_named(tmp_path, suffix, writable):
    fleet = load(tmp_path, f"clusters: [s/*{suffix}]", "s/a/hosts")
    (tmp_path / writable).chmod(0o777)
    with pytest.raises(Refused) as raised:
        fleet_file.load(fleet.path)
    assert raised.value.code == "inventory-not-trusted"
    assert load(tmp_path, f"clusters: [s/*{suffix}, s/a{suffix}]") == fleet


@pytest.fixture(scope="module")
def labeled(tmp_path_factory):
    return load(tmp_path_factory.mktemp("labeled"), LABELED, "a.yaml", "s/b.yaml")


@pytest.mark.parametrize(
    ("selectors", "wanted", "expected"),
    [
        ([], "", "cab"),
        ([], "aca", "ca"),
        (["site"], "b", "b"),
        (["site == berlin, tier=1.10,edge=true"], "", "a"),
        (["site!=berlin"], "", "cb"),
        (["site in (berlin, paris),!edge"], "", "b"),
        (["site notin (paris)"], "", "ca"),
        (["site", "!tier"], "", "b"),
        (["example.com/team="], "", "b"),
    ],
)
def test_selection_keeps_priority_order(labeled, selectors, wanted, expected):
    assert [cluster.name for cluster in selection.select(labeled, selectors, list(wanted))] == list(expected)


@pytest.mark.parametrize("selector", ["", "site=a,", "=a", "site:a", "site notin ()", "site in (a", "!site=a", "a=b=c"])
def test_invalid_selector_selects_nothing(labeled, selector):
    with pytest.raises(UsageError, match="invalid selector"):
        selection.select(labeled, [selector], [])


@pytest.mark.parametrize(
    ("selectors", "wanted", "hint"),
    [
        (["site=berln"], [], "did you mean 'site=berlin'"),
        (["site=berlin", "site=paris"], [], "KEY in (A,B)"),
        ([], ["a", "bb"], "did you mean 'b'"),
        (["site=berlin"], ["a", "b"], "remove the name"),
    ],
)
def test_unmatched_selection_is_an_error(labeled, selectors, wanted, hint):
    with pytest.raises(UsageError) as raised:
        selection.select(labeled, selectors, wanted)
    assert hint in raised.value.hint


WORDS = st.lists(st.sampled_from(["*", "**/a", "s/", "[", "]", "-", " ", "1d", "a" * 300, "\0", "\ud800", "é"]))
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | WORDS.map("".join),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(["check", "cpu", "", "<<"]), inner),
    max_leaves=3,
)


@given(
    key=st.sampled_from(["inventory", "name", "cluster", "labels", "priority", "fleet", "every", "kubernetes"]),
    value=VALUES,
)
def test_any_value_gives_a_usable_fleet_or_a_located_error(labeled, key, value):
    entry = {"inventory": "a.yaml"}
    document = {"clusters": [entry]}
    (document if key in ("fleet", "every", "kubernetes") else entry)[key] = value
    try:
        fleet = fleet_file.parse(json.dumps(document).encode(), labeled.path)
    except UsageError as err:
        valid = err.message.startswith(str(labeled.path.parent))
    else:
        valid = all(name.isprintable() and name[0] not in "- " for name in (fleet.name, *names(fleet)))
    assert valid
