"""The built-in inventory reader and Ansible find the same hosts, groups and variables."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from requorum.inventory.ansible import inventory as ansible

pytestmark = pytest.mark.slow

DATA = Path(__file__).parents[1] / "data" / "inventories"
SAMPLES = sorted(
    path
    for path in [*DATA.iterdir(), *DATA.glob("*/*")]
    if path.is_dir() != path.is_file() and path.suffix in ("", ".ini", ".yml", ".yaml") and "_vars" not in path.name
)
few_examples = settings(
    max_examples=25, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow]
)


@pytest.fixture(scope="module")
def ansible_binary() -> Path:
    """The real ``ansible-inventory``. If it is missing, the tests fail instead of being skipped."""
    bin_dir = Path(sys.executable).parent
    path = shutil.which("ansible-inventory", path=f"{bin_dir}{os.pathsep}{os.environ.get('PATH', '')}")
    if path is None:
        pytest.fail("no ansible-inventory: install ansible-core")
    return Path(path)


@pytest.fixture(autouse=True)
def clean_home(ansible_binary: Path, tmp_path: Path) -> Iterator[Path]:
    """Use a home directory, working directory and environment that contain no Ansible settings."""
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("ANSIBLE_")]:
            patch.delenv(name)
        patch.setenv("HOME", str(tmp_path))
        patch.setenv("PATH", f"{ansible_binary.parent}{os.pathsep}{os.environ.get('PATH', '')}")
        (tmp_path / "here").mkdir()
        patch.chdir(tmp_path / "here")
        yield tmp_path


def assert_readers_agree(path: Path) -> ansible.AnsibleInventory:
    """Assert that both readers agree on an inventory, and return it."""
    real = ansible.load(path, use_ansible=True)
    builtin = ansible.load(path, use_ansible=False)
    assert real.read_with == "ansible-inventory"
    assert builtin.read_with == "own reader"
    assert comparable(builtin) == comparable(real)
    return real


def comparable(inventory: ansible.AnsibleInventory) -> dict[str, Any]:
    """Return each host's groups and variables. Variables are serialized so that 1, 1.0 and True differ."""
    return {
        host.name: (host.groups, json.dumps(dict(host.variables), sort_keys=True, default=repr))
        for host in inventory.hosts
    }


@pytest.mark.parametrize("path", SAMPLES, ids=lambda path: str(path.relative_to(DATA)))
def test_sample_inventories_match_ansible(path: Path) -> None:
    assert assert_readers_agree(path).hosts


@pytest.mark.parametrize("path", SAMPLES, ids=lambda path: str(path.relative_to(DATA)))
def test_ansible_output_is_parsed_without_loss(path: Path, ansible_binary: Path) -> None:
    """Vault-encrypted variables are compared by name only."""
    argv = [str(ansible_binary), "-i", str(path), "--list"]
    text = subprocess.run(argv, capture_output=True, check=True, timeout=60).stdout
    document = json.loads(text, object_hook=lambda mapping: mapping.get("__ansible_unsafe", mapping))
    real = ansible.load(path, use_ansible=True)
    listed = {host for name, body in document.items() if name != "_meta" for host in body.get("hosts", ())}
    assert {host.name for host in real.hosts} == listed
    for host in real.hosts:
        variables = document["_meta"]["hostvars"].get(host.name, {})
        assert host.variables.keys() == variables.keys()
        assert all(
            variables[key] == value for key, value in host.variables.items() if not isinstance(value, ansible.Vaulted)
        )
        for name, body in document.items():
            if name != "_meta" and host.name in body.get("hosts", ()):
                assert name in host.groups


def test_kubespray_ignore_settings_match_ansible(clean_home: Path) -> None:
    """Kubespray's ansible.cfg ignores .ini files in an inventory directory."""
    Path("ansible.cfg").write_text(
        "[defaults]\nforce_valid_group_names = ignore\ninventory_ignore_extensions = ~, .orig, .ini, .cfg, .creds\n"
        "[inventory]\nignore_patterns = artifacts, credentials\n"
    )
    directory = clean_home / "inv"
    (directory / "credentials").mkdir(parents=True)
    (directory / "credentials" / "key").write_text("0123abcd\n")
    (directory / "cluster.ini").write_text("[etcd]\nn1\n")
    (directory / "more.yml").write_text("kube-node: {hosts: {n2: }}\n")
    assert [host.name for host in assert_readers_agree(directory).hosts] == ["n2"]


def test_hash_merging_and_safe_group_names_match_ansible(clean_home: Path) -> None:
    Path("ansible.cfg").write_text("[defaults]\nhash_behaviour = merge\nforce_valid_group_names = always\n")
    path = clean_home / "hosts.yml"
    path.write_text(
        "kube-node:\n  hosts: {n1: {m: {c: 3, d: {z: 1}}}}\n  vars: {m: {a: 1, d: {x: 1, l: [1]}}}\n"
        "all: {vars: {m: {a: 0, b: 2, d: {l: [2, 3]}}}}\n"
    )
    assert_readers_agree(path)


def test_playbook_directory_variables_match_ansible(clean_home: Path) -> None:
    """group_vars and host_vars in the working directory override the inventory's."""
    directory = clean_home / "inv"
    for parent, value in ((directory, "inventory"), (Path.cwd(), "playbooks")):
        for name in ("group_vars/all.yml", "group_vars/etcd.yml", "host_vars/n1.yml"):
            (parent / name).parent.mkdir(parents=True, exist_ok=True)
            (parent / name).write_text(f"v: {value} {name}\n{value}_{name[:4]}: 1\n")
    (directory / "hosts").write_text("[etcd]\nn1\nn2\n")
    assert_readers_agree(directory / "hosts")


def test_host_named_like_its_group_matches_ansible(clean_home: Path) -> None:
    """The host's variables become the group's."""
    path = clean_home / "hosts.ini"
    path.write_text("[etcd]\netcd ip=192.0.2.1\nn2\n")
    assert_readers_agree(path)


GROUPS = ("all", "etcd", "kube-master", "kube_node", "g1", "g2", "ungrouped")
HOSTS = ("n1", "n2", "n3.example.org", "node[1:3]", "x-[a:b]:2222", "192.0.2.7", "[2001:db8::5]:22")
KEYS = ("ip", "ansible_host", "ansible_port", "a", "ansible_group_priority", "group_names", "v")
WORDS = (
    "1",
    "-7",
    "007",
    "True",
    "no",
    "1.5",
    "[1, 'b']",
    "{'k': [1]}",
    "x",
    "a.b/c",
    "",
    "None",
    "0x10",
    "1e3",
    "a=b",
    "{{ ip }}",
)
group = st.sampled_from(GROUPS)
values = st.sampled_from(WORDS)
variable_sets = st.dictionaries(st.sampled_from(KEYS), values, max_size=3).map(
    lambda mapping: {key: ("3" if key == "ansible_group_priority" else value) for key, value in mapping.items()}
)


def quoted(word: str) -> str:
    """Quote a value for an INI host line, if necessary."""
    return f'"{word}"' if " " in word or "'" in word else word


@st.composite
def ini(draw: st.DrawFn) -> str:
    """Generate an INI inventory that declares all its groups."""
    lines = [f"[{group}]" for group in GROUPS]
    for group_name in draw(st.lists(group, max_size=5)):
        lines.append(f"[{group_name}]")
        for name in draw(st.lists(st.sampled_from(HOSTS), max_size=3)):
            words = [f"{key}={quoted(value)}" for key, value in draw(variable_sets).items()]
            lines.append(" ".join([name, *words]) + draw(st.sampled_from(["", "  # why", " "])))
    for name in draw(st.lists(group, max_size=4)):
        lines.append(f"[{name}:vars]")
        lines += [f"{key} = {value}" for key, value in draw(variable_sets).items()]
    for name, other in draw(st.lists(st.tuples(group, group), max_size=4)):
        if GROUPS.index(name) < GROUPS.index(other) and other != "ungrouped":
            lines += [f"[{name}:children]", other]
    return "\n".join(lines) + "\n"


def yaml_value(word: str) -> str:
    """Quote a value for YAML, if necessary."""
    return "'" + word.replace("'", "''") + "'" if word.startswith(("{", "[")) or "'" in word else word


@st.composite
def yaml(draw: st.DrawFn) -> str:
    """Generate a YAML inventory."""
    lines = []
    for number, group_name in enumerate(GROUPS[:-1]):
        lines += [f"{group_name}:", "  hosts:"]
        for name in draw(st.lists(st.sampled_from(HOSTS), max_size=3, unique=True)):
            lines.append(f"    '{name}':")
            lines += [f"      {key}: {yaml_value(value)}" for key, value in draw(variable_sets).items()]
        lines.append("  vars:")
        lines += [f"    {key}: {yaml_value(value)}" for key, value in draw(variable_sets).items()]
        below = GROUPS[number + 1 : -1]
        lines.append("  children:")
        if below:
            lines += [f"    {child}:" for child in draw(st.lists(st.sampled_from(below), max_size=2, unique=True))]
    return "\n".join(lines) + "\n"


vars_paths = st.sampled_from(
    [f"group_vars/{group}.yml" for group in GROUPS] + ["host_vars/n1.yml", "host_vars/node2", "group_vars/all/a.yaml"]
)
files = st.dictionaries(
    vars_paths,
    variable_sets.map(lambda mapping: "".join(f"{k}: {yaml_value(v)}\n" for k, v in mapping.items())),
    max_size=4,
)


@few_examples
@given(st.tuples(st.just("hosts.ini"), ini()) | st.tuples(st.just("hosts.yml"), yaml()), files)
def test_random_inventories_with_vars_files_match_ansible(
    tmp_path_factory: pytest.TempPathFactory, drawn: tuple[str, str], vars_files: dict[str, str]
) -> None:
    directory = tmp_path_factory.mktemp("drawn")
    for name, text in {drawn[0]: drawn[1], **vars_files}.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    assert_readers_agree(directory / drawn[0])
