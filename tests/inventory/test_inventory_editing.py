"""Backup settings are added to an inventory without touching the rest of it."""

import difflib
import os

import pytest
import yaml

from requorum.base.errors import UsageError
from requorum.features.backups.commands.setup import settings
from requorum.features.backups.commands.setup.options import SetupOptions
from requorum.inventory import editing
from requorum.operations.hosts import HostSelection

ADDED = {"stores": ["s3://b/x y", {"url": "/c", "keep": "all"}], "every": "6h", "archive": {"every": "1m"}}


@pytest.mark.parametrize(
    "text",
    [
        "",
        "---\n# only a comment\n",
        "hosts:\n  a: {}  # first\n# last",
        "hosts: {a: {}}\nbackups:   # later\ncluster: x\n",
        "backups: {}\n...\n",
        "backups: {stores: [/a], name: \u5907\u4efd}  # flow\nhosts: {a: }\n",
        "backups:\n    # where\n    stores:\n    - /a  # near\n    - url: /b\n      keep: all  # far\n\n# next\nx: 1\n",
        "backups:\n  stores: [\n    /a,  # near\n  ]\n  every:\n",
        "  hosts:\n    a:\n",
        '{"hosts": {"a": {}}}',
        "x: |\n  text\n",
    ],
)
@pytest.mark.parametrize(("newline", "encoding"), [("\n", "utf-8"), ("\r\n", "utf-8-sig"), ("\r\n", "utf-16")])
def test_only_characters_are_added(text, newline, encoding):
    text = text.replace("\n", newline)
    edited = editing.add(text.encode(encoding), "backups", ADDED)
    assert edited.startswith("".encode(encoding))
    result, expected = edited.decode(encoding), yaml.safe_load(text) or {}
    old = expected.get("backups") or {}
    expected["backups"] = old | ADDED | {"stores": [*old.get("stores", ()), *ADDED["stores"]]}
    assert yaml.safe_load(result) == expected
    remaining = iter(result)
    assert all(character in remaining for character in text), "\n".join(difflib.ndiff([text], [result]))
    assert result.count("\n") == result.count(newline if newline in text else "\n")


@pytest.mark.parametrize("text", ["x: &s {stores: [/a]}\nbackups: *s\n", "backups: [a]\n", "- a\n", "a: [\n"])
def test_shared_or_unexpected_values_are_left_to_a_person(text):
    with pytest.raises(editing.CannotEdit):
        editing.add(text.encode(), "backups", ADDED)


def write(path):
    at = HostSelection(inventory_path=path)
    settings.write(at, at.inventory(), settings.wanted(at.inventory(), None, SetupOptions(stores=("/new",))))
    return at.inventory()


@pytest.mark.parametrize(
    ("existing", "text", "changed"),
    [
        ("group_vars/other.yml", "x: 1\n", "group_vars/all/requorum-backups.yml"),
        ("group_vars/all/all.yml", "ansible_user: me\n", "group_vars/all/requorum-backups.yml"),
        ("group_vars/all.yml", "---\nansible_user: me\n", "group_vars/all.yml"),
        ("group_vars/etcd/mine.yml", "requorum_backups:\n  every: 1h\n", "group_vars/etcd/mine.yml"),
    ],
)
def test_ansible_inventory_gets_a_group_variable(tmp_path, existing, text, changed):
    (tmp_path / "hosts.ini").write_text("[etcd]\na\n")
    (tmp_path / existing).parent.mkdir(parents=True)
    (tmp_path / existing).write_text(text)
    inventory = write(tmp_path / "hosts.ini")
    assert (inventory.backups.stores[0].url, inventory.backups.name) == ("/new", inventory.cluster)
    assert "/new" in (tmp_path / changed).read_text()
    assert (tmp_path / existing).read_text().startswith(text)


def test_settings_that_would_not_take_effect_are_taken_back(tmp_path):
    (tmp_path / "hosts.yaml").write_text("etcd: {hosts: {a: {requorum_backups: {every: 1h}}}}\n")
    with pytest.raises(UsageError, match="cannot add") as caught:
        write(tmp_path / "hosts.yaml")
    assert "`stores: [/new]`" in caught.value.hint
    assert not [*tmp_path.rglob("*.yml")]


@pytest.mark.parametrize(
    ("section", "prunes"), [("", True), ("backups: {stores: [/old]}", False), ("backups: {keep: all}", False)]
)
def test_retention_is_added_only_to_a_new_set_up_and_links_and_modes_stay(tmp_path, section, prunes):
    (tmp_path / "real.yaml").write_text(f"schema: requorum/Inventory/v1\ncluster: prod\nhosts: {{a: }}\n{section}\n")
    (tmp_path / "real.yaml").chmod(0o640)
    (tmp_path / "link.yaml").symlink_to("real.yaml")
    assert write(tmp_path / "link.yaml").backups.prunes == prunes
    assert (os.path.islink(tmp_path / "link.yaml"), (tmp_path / "real.yaml").stat().st_mode & 0o777) == (True, 0o640)
