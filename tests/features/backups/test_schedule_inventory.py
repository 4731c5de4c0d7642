"""The ``backups`` section of both kinds of inventory."""

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from requorum.base.errors import UsageError
from requorum.base.serialization import yaml_writer
from requorum.inventory import backup_section, yaml_tree
from requorum.inventory.backups import Retention, StoreSettings, parse_period, parse_store
from requorum.inventory.fields import Field
from requorum.inventory.find import open_inventory

RECIPIENT = "age1" + "q" * 58
FULL = f"""
  name: prod
  stores: [here, "me@nas:/etcd/", {{url: s3://b/p, endpoint: "https://127.0.0.1:9", path_style: no, sse: AES256}}]
  every: 90m
  keep: {{last: 2, daily: 7, within: 1.5h}}
  recipients: [{RECIPIENT}, "ssh-ed25519 AAAA key: me@laptop"]
  include_secrets: true
  heartbeat: [echo, "https://127.0.0.1/push?status=up"]
"""
GOOD = StoreSettings(url="/good")


@pytest.fixture(autouse=True)
def _built_in_reader(monkeypatch):
    monkeypatch.setenv("PATH", "/nonexistent")


def native(directory, section):
    (directory / "requorum.yaml").write_text(f"schema: requorum/Inventory/v1\nhosts: {{a: }}\nbackups: {section}\n")
    return open_inventory(directory / "requorum.yaml")


def kubespray(directory, section):
    (directory / "group_vars").mkdir(exist_ok=True)
    (directory / "group_vars/all.yml").write_text(f"days: 7\nloop: ['{{{{ loop }}}}']\nrequorum_backups: {section}\n")
    (directory / "hosts.ini").write_text("[etcd]\na\nb\n")
    return open_inventory(directory / "hosts.ini")


def test_both_formats_agree_and_settings_survive_rewriting(tmp_path):
    settings = native(tmp_path, FULL).backups
    assert (settings.problem, settings.every, settings.keep) == ("", 5400, Retention(last=2, daily=7, within=5400))
    assert [store.url for store in settings.stores] == [f"{tmp_path}/here", "me@nas:/etcd", "s3://b/p"]
    assert settings.stores[2].path_style is False
    assert kubespray(tmp_path, FULL.replace("daily: 7", "daily: '{{ days }}'")).backups == settings
    assert native(tmp_path, json.dumps(backup_section.to_entry(settings))).backups == settings


@pytest.mark.parametrize("read", [native, kubespray])
@pytest.mark.parametrize(
    "rest",
    [
        *("], every: 6", "], every: 10s", "], name: ..", "], evry: 1h", "], include_secrets: true"),
        *("], keep: {last: 0}", "], keep: {daily: -1}", "], keep: {within: 6m}", "], keep: {last: 1, dayly: 7}"),
        *("], recipients: [age1short]", ", /good/]", ", 'nas:relative']", ", {url: s3://b, endpont: x}]"),
        ", {url: s3://b, endpoint: '{{ missing }}'}]",
    ],
)
def test_invalid_setting_keeps_the_valid_stores(tmp_path, read, rest):
    inventory = read(tmp_path, f"{{stores: [/good{rest}}}")
    assert (inventory.backups.stores, inventory.backups.keep) == ((GOOD,), None)
    assert inventory.backups.problem
    assert any(inventory.backups.problem in note for note in inventory.notes)


@pytest.mark.parametrize("setting", ["every: [1h]", "keep: 7", "keep: {last: '7'}", "include_secrets: maybe"])
def test_wrong_type_is_fatal_only_in_a_native_inventory(tmp_path, setting):
    section = f"\n  stores: [/good]\n  {setting}"
    with pytest.raises(UsageError, match=f"line 5: backups.{setting.partition(':')[0]}"):
        native(tmp_path, section)
    assert kubespray(tmp_path, section).backups.stores == (GOOD,)


@pytest.mark.parametrize("store", ["'{{ loop }}'", "'/b/{{ inventory_hostname }}'"])
def test_endless_or_host_specific_template_is_a_problem(tmp_path, store):
    settings = kubespray(tmp_path, f"{{stores: [/good, {store}]}}").backups
    assert settings.problem
    assert GOOD in settings.stores


@pytest.mark.parametrize("read", [native, kubespray])
@pytest.mark.parametrize(
    "section",
    [
        *("AGE-SECRET-KEY-1HUSH", "{recipients: AGE-SECRET-KEY-1HUSH}", "{recipients: {AGE-SECRET-KEY-1HUSH: }}"),
        *("{recipients: [HUSH]}", "{stores: 's3://id:HUSH@b'}", "{stores: ['s3://id:a/HUSH@b']}"),
        *("{stores: ['me:HUSH@nas:/b']}", "{stores: [{url: s3://b, secret_access_key: HUSH}]}"),
        *("{stores: [{url: s3://b, endpoint: 'https://id:HUSH@h'}]}", "{stores: ['s3://b?key=HUSH']}"),
    ],
)
def test_secret_is_rejected_and_never_repeated(tmp_path, read, section):
    inventory = read(tmp_path, section)
    assert inventory.backups.problem
    assert repr(inventory).count("HUSH") == 0


@pytest.mark.parametrize("text", ["", "s3://", "s3:/b", "s3://h:9000/b", "gs://b", "-oX=y:/b", "$HOME/b", "a\nb"])
def test_malformed_store_is_not_taken_for_a_directory(text):
    with pytest.raises(ValueError, match=r"use |expected"):
        parse_store(text, Path("/"))


def test_periods():
    assert [*map(parse_period, ("1m", "1d12h", "Daily", "0.5 h"))] == [60, 129600, 86400, 1800]


KEYS = st.sampled_from(["name", "stores", "every", "keep", "recipients", "heartbeat", "url", "sse", "last", "within"])
SCALARS = st.sampled_from([None, True, 3, "1h", "s3://b", "h:/p", RECIPIENT]) | st.text("s3:/@.~[] 1h\0", max_size=9)
VALUES = st.recursive(SCALARS, lambda inner: st.lists(inner) | st.dictionaries(KEYS, inner), max_leaves=6)


@pytest.mark.slow
@given(st.dictionaries(KEYS, VALUES, max_size=3))
def test_whatever_is_read_can_be_written_and_read_again(section):
    settings, _ = backup_section.parse(Field(section, ("backups",)), Path("/base"))
    written = yaml_tree.value_of(yaml_tree.parse_native(yaml_writer.config(backup_section.to_entry(settings))))
    assert backup_section.parse(Field(written, ("backups",)), Path("/other")) == (settings, [])
