"""Tests for reading Ansible inventories without Ansible: precedence, notes and errors."""

import contextlib
import os
from pathlib import Path
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from requorum.base.errors import UsageError
from requorum.base.user_input.input_files import Malformed
from requorum.inventory.ansible import document as ansible_document
from requorum.inventory.ansible import ini as ansible_ini
from requorum.inventory.ansible import inventory as ansible
from requorum.inventory.ansible import patterns as ansible_patterns
from requorum.inventory.ansible.files import read_yaml
from requorum.inventory.ansible.groups import Groups
from requorum.inventory.ansible.templates import failure, resolve
from requorum.inventory.ansible.values import AnsibleHost, AnsibleInventory, Vaulted
from requorum.inventory.kubespray import KubesprayHost, kubespray_hosts

pytestmark = pytest.mark.timeout(60)
DATA = Path(__file__).parents[1] / "data" / "inventories"
many_examples = settings(max_examples=300)


@pytest.fixture(autouse=True)
def workdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Isolate the test from Ansible settings in the environment, the home directory and the current directory."""
    for name in [name for name in os.environ if name.startswith("ANSIBLE_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "here").mkdir()
    monkeypatch.chdir(tmp_path / "here")
    return tmp_path


def read(path: Path) -> AnsibleInventory:
    """Load an inventory without Ansible."""
    return ansible.load(path, use_ansible=False)


def write_files(directory: Path, **files: str) -> Path:
    """Write files into a directory and return it. ``group_vars__all_yml`` stands for ``group_vars/all.yml``."""
    for name, text in files.items():
        path = directory / name.replace("__", "/").replace("_ini", ".ini").replace("_yml", ".yml")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return directory


def host(inventory: AnsibleInventory, name: str) -> AnsibleHost:
    return next(host for host in inventory.hosts if host.name == name)


def member(inventory: Path, name: str) -> KubesprayHost:
    """Return a host's Kubespray settings."""
    return next(host for host in kubespray_hosts(read(inventory)) if host.name == name)


def load_error(path: Path) -> UsageError:
    """Return the error that loading an inventory raises."""
    with pytest.raises(UsageError) as caught:
        read(path)
    return caught.value


@pytest.mark.parametrize(
    ("pattern", "names", "port"),
    [
        ("node1", ["node1"], 0),
        ("node1:2222", ["node1"], 2222),
        ("node[1:3]", ["node1", "node2", "node3"], 0),
        ("node[01:20:9]", ["node01", "node10", "node19"], 0),
        ("node[:2]", ["node0", "node1", "node2"], 0),
        ("db-[a:c].example.org:22", [f"db-{letter}.example.org" for letter in "abc"], 22),
        ("[a:b][1:2]", ["a1", "a2", "b1", "b2"], 0),
        ("[2001:db8::1]:22", ["2001:db8::1"], 22),
        ("2001:db8::1", ["2001:db8::1"], 0),
        ("10.0.0.[9:11]", ["10.0.0.9", "10.0.0.10", "10.0.0.11"], 0),
        ("odd_:22", ["odd_:22"], 0),
        ("node[3:1]", [], 0),
    ],
)
def test_host_pattern_expands_to_names_and_a_port(pattern: str, names: list[str], port: int) -> None:
    assert ansible_patterns.expand(pattern) == (names, port)


@pytest.mark.parametrize(
    "pattern",
    ["n[1:]", "n[1:2:0]", "n[01:100]", "n[b:a]", "n[1-3]", "n[1:2", "[::1]", "n[0:99999999]", "n[0:999][0:999]"],
)
def test_invalid_or_huge_host_range_is_rejected(pattern: str) -> None:
    with pytest.raises(Malformed):
        ansible_patterns.expand(pattern)


def test_inline_host_variables_are_python_literals_or_strings(workdir: Path) -> None:
    text = "n1 port=22 flag=True word=true mode=0640 list=\"['a', 1]\" said='x y' tpl='{{ ip }}'  # a comment\n"
    values = host(read(write_files(workdir, hosts_ini=text) / "hosts.ini"), "n1").variables
    assert values == {
        "port": 22,
        "flag": True,
        "word": "true",
        "mode": "0640",
        "list": ["a", 1],
        "said": "x y",
        "tpl": "{{ ip }}",
    }


def test_variable_precedence(workdir: Path) -> None:
    """Child groups override parents, variable files override inline values, and hosts override groups."""
    text = "[etcd]\nn1 d=line e=line\n[top:children]\netcd\n"
    for group in ("all", "top", "etcd"):
        text += f"[{group}:vars]\n" + "".join(f"{letter}={group}\n" for letter in "abcde")
    directory = write_files(
        workdir / "inv",
        hosts_ini=text,
        group_vars__all_yml="b: file of all\n",
        group_vars__top_yml="c: file of top\nd: file of top\n",
        host_vars__n1_yml="e: file of n1\n",
    )
    assert host(read(directory / "hosts.ini"), "n1").variables == {
        "a": "etcd",
        "b": "file of all",
        "c": "file of top",
        "d": "line",
        "e": "file of n1",
    }


def test_group_priority_overrides_alphabetical_order(workdir: Path) -> None:
    text = "[a]\nn1\n[b]\nn1\n[a:vars]\nv=a\n[b:vars]\nv=b\n"
    assert host(read(write_files(workdir, hosts_ini=text) / "hosts.ini"), "n1").variables["v"] == "b"
    text += "[a:vars]\nansible_group_priority=2\n"
    assert host(read(write_files(workdir, hosts_ini=text) / "hosts.ini"), "n1").variables == {"v": "a"}


def test_host_groups_include_ancestors_except_all() -> None:
    inventory = read(DATA / "stacked")
    assert host(inventory, "cp1").groups == ("etcd", "k8s_cluster", "kube_control_plane")
    assert host(read(DATA / "odd" / "words.ini"), "bare").groups == ("with-dashes.and.dots",)
    assert host(read(DATA / "odd" / "words.ini"), "plain-v6").groups == ("ungrouped",)


def test_directory_is_read_recursively_in_name_order() -> None:
    """As in Ansible, backups and documentation files are skipped."""
    inventory = read(DATA / "folder")
    assert [host.name for host in inventory.hosts] == ["m1", "m2", "p1", "w1"]
    assert host(inventory, "m2").variables["zone"] == "c"


def test_extensions_ignored_in_ansible_cfg_are_skipped(workdir: Path) -> None:
    """Kubespray's ansible.cfg ignores .ini files in inventory directories."""
    directory = write_files(workdir / "inv", hosts_ini="[etcd]\nn1\n", more_yml="etcd: {hosts: {n2: }}\n")
    assert [host.name for host in read(directory).hosts] == ["n1", "n2"]
    Path("ansible.cfg").write_text("[defaults]\ninventory_ignore_extensions = ~, .orig, .ini, .cfg\n")
    assert [host.name for host in read(directory).hosts] == ["n2"]


def test_group_vars_in_the_current_directory_win_with_a_note(workdir: Path) -> None:
    directory = write_files(workdir / "inv", hosts_ini="[etcd]\nn1\n", group_vars__etcd_yml="v: inventory\n")
    write_files(Path.cwd(), group_vars__etcd_yml="v: playbooks\n")
    inventory = read(directory / "hosts.ini")
    assert host(inventory, "n1").variables == {"v": "playbooks"}
    assert any("current directory" in note for note in inventory.notes)


def test_vaulted_values_and_files_are_skipped_with_a_note(workdir: Path) -> None:
    inventory = read(DATA / "vaulted" / "hosts.yml")
    assert host(inventory, "v2").variables["ansible_host"] == Vaulted()
    assert "ansible_host is encrypted" in inventory.notes
    directory = write_files(workdir / "inv", hosts_ini="n1\n", group_vars__all_yml="$ANSIBLE_VAULT;1.1;AES256\n6162\n")
    (note,) = read(directory / "hosts.ini").notes
    assert "all.yml is encrypted" in note


def test_repr_omits_variables() -> None:
    """They may contain passwords."""
    assert "secret" not in repr(read(DATA / "vaulted" / "hosts.yml"))


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("hosts.ini", "[etcd]\nn1\nn2 stray\n", "line 3: expected variable=value"),
        ("hosts.ini", "[etcd]\nn1 a='x\n", "line 2: "),
        ("hosts.ini", "[etcd:child]\n", "line 1: section [etcd:child] has an unknown type"),
        ("hosts.ini", "[two words]\n", "line 1: invalid section header '[two words]'"),
        (
            "hosts.ini",
            "n1\n[top:children]\nmissing\n",
            "line 3: section [top:children] refers to undefined group 'missing'",
        ),
        ("hosts.ini", "[gone:vars]\na=1\n", "line 1: section [gone:vars]"),
        ("hosts.ini", "[a:children]\nb\n[b:children]\na\n", "would create a loop"),
        ("hosts.yml", "etcd:\n  hosts:\n    - n1\n", "line 2: 'hosts' in group 'etcd'"),
        ("hosts.yml", "etcd:\n  hosts: {n1: [}\n", "line 2: invalid YAML"),
        ("hosts.yml", "etcd: {hosts: {22: }}\n", "put it in quotes"),
        ("hosts.yml", "- n1\n", "must be a mapping of groups"),
        ("hosts.yml", "a: &x {children: *x}\n", "the alias *x refers to a value that contains the alias"),
        ("hosts.yml", "plugin: aws_ec2\nregions: [x]\n", "plugin, which requires Ansible"),
        ("hosts.yml", "etcd: !odd {}\n", "unsupported YAML tag '!odd'"),
    ],
)
def test_parse_error_has_the_file_the_line_and_a_hint(workdir: Path, name: str, text: str, expected: str) -> None:
    (workdir / name).write_text(text)
    error = load_error(workdir / name)
    assert error.message.startswith(str(workdir / name))
    assert expected in error.message
    assert error.hint


def test_dynamic_inventory_script_is_refused_without_running(workdir: Path) -> None:
    script = workdir / "hosts"
    script.write_text(f"#!/bin/sh\ntouch {workdir}/ran\n")
    script.chmod(0o755)
    assert "ansible-inventory -i" in load_error(script).hint
    assert not (workdir / "ran").exists()


def test_malformed_file_in_a_directory_is_read_up_to_the_error(workdir: Path) -> None:
    """This matches Ansible."""
    directory = write_files(workdir / "inv", a_ini="n1\n", b_ini="n2\nn3 stray\n")
    inventory = read(directory)
    assert [host.name for host in inventory.hosts] == ["n1", "n2"]
    assert any("b.ini, line 2" in note for note in inventory.notes)


def test_missing_path_empty_directory_and_fifo_are_rejected(workdir: Path) -> None:
    assert "no such inventory" in load_error(workdir / "none").message
    assert "no readable inventory" in load_error(Path.cwd()).message
    os.mkfifo(workdir / "pipe")
    assert "not a regular file" in load_error(workdir / "pipe").message


def test_built_in_reader_is_used_if_ansible_is_missing_or_fails(workdir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = write_files(workdir, hosts_ini="n1\n") / "hosts.ini"
    monkeypatch.setenv("PATH", str(workdir / "bin"))
    assert ansible.load(path).read_with == "own reader"
    with pytest.raises(UsageError, match="not on the PATH"):
        ansible.load(path, use_ansible=True)
    program = (
        write_files(workdir, **{"bin__ansible-inventory": "#!/bin/sh\necho no vault secrets >&2; exit 4\n"}) / "bin"
    )
    (program / "ansible-inventory").chmod(0o755)
    inventory = ansible.load(path)
    assert inventory.read_with == "own reader"
    assert "no vault secrets" in inventory.notes[0]
    with pytest.raises(UsageError, match="no vault secrets"):
        ansible.load(path, use_ansible=True)


@pytest.mark.parametrize(
    "output", ["", "{}", "[]", "no json", '{"_meta": {"hostvars": 1}}', '{"_meta": {"hostvars": {}}, "a": 1}']
)
def test_invalid_ansible_output_is_rejected(workdir: Path, monkeypatch: pytest.MonkeyPatch, output: str) -> None:
    """It must not be mistaken for an empty inventory."""
    path = (
        write_files(workdir, hosts_ini="n1\n", **{"bin__ansible-inventory": f"#!/bin/sh\necho '{output}'\n"})
        / "hosts.ini"
    )
    (workdir / "bin" / "ansible-inventory").chmod(0o755)
    monkeypatch.setenv("PATH", str(workdir / "bin"))
    with pytest.raises(UsageError, match="cannot parse the output"):
        ansible.load(path, use_ansible=True)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ("plain", "plain"),
        (22, "22"),
        ("{{ ansible_host }}", "192.0.2.1"),
        ("{{inventory_hostname}}.pem", "n1.example.org.pem"),
        ("{{ inventory_hostname_short }}", "n1"),
        ("{{ access_ip }}", "192.0.2.1"),
        ("{{ missing | default('x') }}", "x"),
        ("{{ missing | default(ip) }}", "192.0.2.1"),
        ("{{ missing | default(gone) | default(7) }}", "7"),
        ("{{ empty | default('x') }}", ""),
        ("{{ empty | default('x', true) }}", "x"),
        ("{{ missing }}", None),
        ("{{ loop }}", None),
        ("{{ a | upper }}", None),
        ("{{ hostvars['n1'].ip }}", None),
        ("{% if a %}b{% endif %}", None),
        ("{{ open", None),
        (["list"], None),
        (None, None),
        (Vaulted(), None),
    ],
)
def test_templates_resolve_only_references_and_defaults(value: object, text: str | None) -> None:
    variables = {"ansible_host": "{{ ip }}", "ip": "192.0.2.1", "access_ip": "{{ ip }}", "empty": "", "a": "b"}
    variables["loop"] = "{{ loop }}"
    assert resolve(value, AnsibleHost(name="n1.example.org", groups=(), variables=variables)) == text


def test_stacked_kubespray_inventory_gives_roles_and_settings() -> None:
    node = member(DATA / "stacked", "cp2")
    assert node.roles == ("etcd", "control-plane")
    assert (node.address, node.port, node.user) == ("192.0.2.12", 2222, "deploy")
    assert (node.etcd_member_name, node.etcd_deployment_type, node.bin_dir) == ("etcd2", "host", "/usr/local/bin")
    assert node.become
    assert not node.etcd_events_cluster_enabled
    assert node.etcd_data_dir == "/data/etcd"
    assert node.ssh_arguments[2:] == ("-o", "UserKnownHostsFile=/etc/ssh/our hosts")
    assert member(DATA / "stacked", "cp1").etcd_data_dir == "/var/lib/etcd"
    assert [host.name for host in kubespray_hosts(read(DATA / "stacked"))] == ["cp1", "cp2", "cp3"]


def test_unresolvable_member_name_is_ignored_with_a_note() -> None:
    node = member(DATA / "builder", "node3")
    assert node.etcd_member_name == ""
    assert "etcd_member_name is ignored because only Ansible can evaluate it" in node.notes
    assert node.private_key_file == "/home/deploy/keys/node3.pem"
    assert node.roles == ("etcd",)


def test_legacy_group_and_variable_names_are_supported() -> None:
    """The inventory uses kube-master and ansible_ssh_host. Its bastion is kept, and its password is not."""
    node = member(DATA / "old" / "hosts.ini", "etcd-c.example.org")
    assert (node.address, node.port, node.etcd_deployment_type) == ("192.0.2.43", 2203, "kubeadm")
    assert "ansible_ssh_pass is set, but requorum does not use it" in node.notes
    assert node.bastion is not None
    assert node.bastion.address == "198.51.100.7"
    assert "not a secret" not in repr(node)
    assert member(DATA / "old" / "hosts.ini", "master-03.example.org").roles == ("control-plane",)


def test_encrypted_address_falls_back_to_the_host_name() -> None:
    node = member(DATA / "vaulted" / "hosts.yml", "v2")
    assert node.address == "v2"
    assert "ansible_host is encrypted with ansible-vault" in node.notes


def test_local_connection_setting_is_kept() -> None:
    assert member(DATA / "local" / "hosts.ini", "node1").connection == "local"


scalars: st.SearchStrategy[Any] = st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8)
names = st.sampled_from(
    ["all", "etcd", "hosts", "children", "vars", "n[1:3]", "n1:22", "ansible_group_priority", "plugin"]
)
trees = st.recursive(
    scalars,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(names | scalars.filter(str), inner, max_size=4),
    max_leaves=20,
)


@many_examples
@given(st.text() | st.text(alphabet="[]:=#;'\"\\ \tna01e-_{}%|&*!<>?,.\n"))
@example("a: &a [*a]")
@example("? [a]\n: 1")
@example("a: 2020-99-99")
@example("n1 a=" + "(" * 300)
@example("a: " + "[" * 3000)
@example("n1 a={[]: 1}")
@example("a: !!int x")
@example("n1:" + "9" * 5000)
@example("a: " + "9" * 5000)
@example("a: !!binary x")
@example("a: {<<: x}")
def test_any_text_is_read_or_refused(text: str) -> None:
    for reader in (ansible_ini.read, lambda raw, groups: read_yaml(raw, groups, [])):
        groups = Groups()
        try:
            reader(text.encode(errors="surrogatepass"), groups)
            groups.finalize()
        except Malformed:
            pass


@many_examples
@given(st.binary(max_size=200))
def test_any_bytes_are_parsed_or_refused(raw: bytes) -> None:
    with contextlib.suppress(Malformed):
        ansible_document.parse(raw)


@pytest.mark.slow
@many_examples
@given(trees)
def test_any_tree_is_an_inventory_or_refused(tree: object) -> None:
    groups = Groups()
    try:
        read_yaml(to_flow_yaml(tree).encode(errors="replace"), groups, [])
        groups.finalize()
    except Malformed:
        return
    for name in groups.hosts:
        node = AnsibleHost(name=name, groups=tuple(groups.groups_of(name)), variables=groups.hosts[name])
        kubespray_hosts(AnsibleInventory(hosts=(node,), path=Path(), read_with="own reader", notes=()))


def to_flow_yaml(tree: object) -> str:
    """Return a tree as flow-style YAML, with keys of any type."""
    if isinstance(tree, dict):
        return "{" + ", ".join(f"? {to_flow_yaml(key)} : {to_flow_yaml(value)}" for key, value in tree.items()) + "}"
    if isinstance(tree, list):
        return "[" + ", ".join(to_flow_yaml(value) for value in tree) + "]"
    if isinstance(tree, str):
        return "'" + tree.replace("'", "''") + "'"
    if tree is None or isinstance(tree, bool):
        return "~" if tree is None else "yes" if tree else "no"
    return str(tree)


@pytest.mark.parametrize(
    ("template", "reason"),
    [
        ("{{ ipp }}", "does not define ipp"),
        ("{{ access_ip | default(ipp) }}", "does not define ipp"),
        ("{{ indirect }}", "does not define subnet"),
        ("{{ ip }", "not closed"),
        ("{{ hostvars['a'].ip }}", "only Ansible"),
    ],
)
def test_template_without_a_result_has_a_reason(template, reason):
    host = AnsibleHost(name="a", groups=(), variables={"ip": "192.0.2.1", "indirect": "{{ subnet }}.1"})
    assert resolve(template, host) is None
    assert reason in failure(template, host)
