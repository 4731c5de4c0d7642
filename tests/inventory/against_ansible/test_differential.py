"""requorum and the real Ansible must read each generated file alike, or both reject it. ``-s`` prints the counts."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from requorum.base.errors import UsageError
from requorum.inventory.ansible import inventory, settings
from tests.inventories import without_ansible, write  # noqa: F401
from tests.inventory.against_ansible.generate import Generator

SEED = os.environ.get("REQUORUM_SEED", "")
FORMS = ("ini", "yaml", "json", "toml", "directory")
PROFILES = {
    "defaults": "",
    "merge": "[defaults]\nhash_behaviour = 'merge'\nforce_valid_group_names = silently\n",
    "kubespray": "[defaults]\ninventory_ignore_extensions = ~, .bak, '.ini'\n[inventory]\nignore_patterns = credentials\n",
    "rearranged": "[defaults]\nprecedence = groups_plugins_inventory, all_plugins_play, groups_inventory, all_inventory\n"
    "yaml_valid_extensions = .inv, .yaml, .json\nplaybook_dir = plays\n",
}


def compare(kind, read, cases):
    result = subprocess.run(
        [sys.executable, Path(__file__).with_name("oracle.py"), kind],
        input=json.dumps(cases).encode(),
        capture_output=True,
        env={**os.environ, "ANSIBLE_INVENTORY_UNPARSED_FAILED": "1", "LC_ALL": "C.UTF-8"},
    )
    assert result.returncode == 0, result.stderr[-2000:].decode(errors="replace")
    ansible_results, differences = json.loads(result.stdout), []
    for case, expected in zip(cases, ansible_results, strict=True):
        try:
            actual, error = read(*case), ""
        except UsageError as err:
            actual, error = None, err.message
        ours, theirs = (json.dumps(value, sort_keys=True) for value in (actual, expected))  # 1, 1.0 and True differ
        if ours != theirs:
            differences.append(f"{case}\n requorum: {error or ours}\n Ansible:  {theirs}")
    print(
        f"{kind}: {len(cases)} cases, {ansible_results.count(None)} rejected by Ansible, {len(differences)} differences"
    )
    if differences:
        pytest.fail("\n".join(sorted(differences, key=len)[:5]), pytrace=False)
    assert ansible_results.count(None) < len(cases) / 2


def read_inventory(path):
    return {host.name: [host.groups, host.variables] for host in inventory.load(Path(path), use_ansible=False).hosts}


def read_config(path, env):
    loaded = settings.load({**os.environ, **env, "ANSIBLE_CONFIG": path}, Path.cwd())
    return {name: getattr(loaded, name) for name in ("ways", "merge", "safe_names", "vars_extensions")}


@pytest.mark.parametrize(
    ("profile", "count"), [("defaults", 100), *(pytest.param(name, 750, marks=pytest.mark.slow) for name in PROFILES)]
)
def test_generated_inventories_match_ansible(tmp_path, profile, count):
    write(
        tmp_path,
        {"ansible.cfg": PROFILES[profile], "plays/group_vars/all.yml": "v: plays", "group_vars/etcd": "v: cwd"},
    )
    cases = []
    for number in range(count):
        name, files = Generator(f"{SEED} {profile} {count} {number}").inventory(FORMS[number % len(FORMS)])
        write(tmp_path / str(number), files)
        cases.append([str(tmp_path / str(number) / name)])
    compare("inventory", read_inventory, cases)


@pytest.mark.parametrize("count", [200, pytest.param(3000, marks=pytest.mark.slow)])
def test_generated_config_files_match_ansible(tmp_path, count):
    cases = []
    for number in range(count):
        content, env = Generator(f"{SEED} {count} {number}").config()
        cases.append([str(write(tmp_path, {f"configs/{number}.cfg": content})), env])
    compare("config", read_config, cases)
