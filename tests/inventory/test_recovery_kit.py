"""A recovery kit survives being mailed around, a damaged one is named as such, and no message quotes it."""

import re
import socket
import textwrap
from dataclasses import replace

import pyrage
import pytest

from requorum.base.errors import UsageError
from requorum.base.messages.suggestion import suggest
from requorum.cli.terminal.current_call import CallOptions
from requorum.features.backups.stores import signatures
from requorum.inventory import kit_file
from requorum.inventory.kit_file import Kit
from requorum.operations.hosts import HostSelection
from requorum.survey.datafiles.unpacking import identities
from tests import suggested


@pytest.fixture
def kit(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "state"))
    for name in ("REQUORUM_INVENTORY", "ANSIBLE_INVENTORY"):
        monkeypatch.delenv(name, raising=False)
    (tmp_path / "signing.key").write_bytes(signatures.new_key())
    signer, identity = signatures.SigningKey(tmp_path / "signing.key"), pyrage.x25519.Identity.generate()
    backups = {"name": "prod", "stores": ["/b"], "recipients": [str(identity.to_public())], "signers": [signer.public]}
    hosts = {"a": {"address": "127.0.0.2", "user": "old", "key": "/gone"}, "b": {"local": True}}
    inventory = {"schema": "requorum/Inventory/v1", "cluster": "main", "tools": "/gone", "hosts": hosts}
    return Kit(
        created="2026-01-01T00:00:00Z",
        machine=socket.gethostname(),
        inventory=inventory | {"clusters": {"events": {"unit": "events"}}, "backups": backups},
        identities=(str(identity),),
        signing_key=signer.text,
    )


@pytest.fixture
def path(kit, tmp_path):
    (tmp_path / "prod.kit").write_bytes(kit_file.to_bytes(kit, "prod.kit"))
    return tmp_path / "prod.kit"


def wrapped(text):
    return "\n".join(
        textwrap.fill(line, 76, break_long_words=False, break_on_hyphens=False) for line in text.split("\n")
    )


@pytest.mark.parametrize(
    "change",
    [
        lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
        lambda text: text.encode("utf-16"),
        lambda text: text.replace("\n ", "\n\u00a0").replace("\n", " \n\n").encode(),
        lambda text: f"Gr\u00fc\u00dfe\n{textwrap.indent(text, '> > ')}-- \nAnn".encode("cp1252"),
        lambda text: wrapped(text).encode(),
        lambda text: re.sub(r' "sha256".*\n', "", text).encode(),
    ],
    ids=["Notepad", "PowerShell", "web mail", "reply", "wrapped", "no checksum"],
)
def test_kit_is_read_as_mail_and_editors_save_it(kit, path, change):
    path.write_bytes(change(path.read_text()))
    assert kit_file.load(path) == kit


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (lambda text: "", "is empty"),
        (lambda text: text[:300], "is truncated"),
        (lambda text: text[:-200], "is truncated"),
        (lambda text: text.replace("RecoveryKit/v1", "RecoveryKit/v2"), "of version 2"),
        (lambda text: text.replace('"/b"', '"/c"'), "checksum"),
        (lambda text: text.replace('"identities": [', '"identities": '), "not valid JSON"),
        (lambda text: re.sub(r' "sha256".*\n', "", text).replace("KEY-1", "KEY-1Q"), "a key is missing or invalid"),
        (lambda text: text + text, "holds 2"),
        (lambda text: re.search("AGE-SECRET-KEY-\\w+", text)[0], "is a private key"),
    ],
)
def test_bad_kit_is_rejected_without_quoting_it(kit, path, change, problem):
    path.write_text(change(path.read_text()))
    with pytest.raises(UsageError, match=problem) as caught:
        kit_file.load(path)
    assert kit.identities[0][20:40] not in caught.value.message + caught.value.hint


@pytest.mark.slow
def test_passphrase_hides_everything_but_the_instructions(kit, path, tmp_path, monkeypatch):
    path.write_bytes(kit_file.to_bytes(kit, path.name, "s\u00e9same").replace(b"\n", b"\r\n"))
    assert not re.search("AGE-SECRET|127.0.0.2|OPENSSH", path.read_text())
    with pytest.raises(UsageError, match="has a passphrase"):
        kit_file.load(path)
    monkeypatch.setenv(kit_file.PASSPHRASE_VARIABLE, str(tmp_path / "word"))
    for text, problem in (("", "no readable file"), ("sesame\n", "does not open")):
        (tmp_path / "word").write_text(text)
        with pytest.raises(UsageError, match=problem):
            kit_file.load(path)
    (tmp_path / "word").write_text("s\u00e9same\r\n")
    assert kit_file.load(path) == kit


def test_instructions_are_valid_commands(path):
    assert len(suggested.on_screen(path.read_text())) == 5
    suggested.check(path.read_text())


def test_kit_is_both_keys_but_no_inventory(kit, path):
    assert [str(key) for key in identities.load(path).library] == [*kit.identities]
    assert signatures.SigningKey(path).text == kit.signing_key
    with pytest.raises(UsageError, match="is a recovery kit"):
        HostSelection(inventory_path=path).inventory()


def test_new_machine_uses_its_own_login_and_reaches_the_old_one_over_ssh(kit, path):
    assert HostSelection(kit=path).inventory().hosts[1].address.local
    path.write_bytes(kit_file.to_bytes(replace(kit, machine="lost"), path.name))
    inventory = HostSelection(kit=path, user="new").inventory()
    logins = [(host.address.host, host.address.user, host.address.key, host.address.local) for host in inventory.hosts]
    assert (logins, inventory.tools) == ([("127.0.0.2", "new", "", False), ("lost", "new", "", False)], None)


def test_named_hosts_replace_the_kits_even_if_they_have_the_same_names(path):
    inventory = HostSelection(kit=path, hosts="a", cluster="events").inventory()
    assert ([host.address.host for host in inventory.hosts], inventory.backup_name) == (["a"], "prod-events")
    assert inventory.backups.stores[0].signing.key == str(path)


def test_default_inventory_is_used_only_if_it_is_the_kits(kit, path, tmp_path):
    default, head = tmp_path / "requorum.yaml", "schema: requorum/Inventory/v1\nhosts: {spare: {}}\n"
    default.write_text(head)
    default.chmod(0o600)
    with pytest.raises(UsageError, match="unclear which hosts"):
        HostSelection(kit=path).inventory()
    assert HostSelection(kit=path, inventory_path=default).inventory().backup_name == "prod"

    (tmp_path / "new.key").write_bytes(signatures.new_key())
    signer = signatures.SigningKey(tmp_path / "new.key").public
    default.write_text(f"{head}backups: {kit.inventory['backups'] | {'signers': [signer], 'stores': ['/new']}}\n")
    inventory = HostSelection(kit=path).inventory()
    assert (inventory.hosts[0].name, inventory.backups.signing.signers) == ("spare", (signer,))
    assert [store.url for store in inventory.backups.stores] == ["/new"]


def test_hint_for_a_run_keeps_the_hosts_beside_the_kit():
    options = ("--hosts", "spare", "--kit", "prod.kit")
    (resume,) = CallOptions(options).complete([suggest("resume", "RUN")])
    assert resume.args == ("resume", "RUN", *options)
