"""Durations, dates, names and key files are read as people type and save them, or refused with the cause."""

import codecs
import datetime
import os
import subprocess
from pathlib import Path

import pyrage
import pytest
from cryptography.hazmat.primitives import serialization as keys
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st

from requorum.base.errors import UsageError
from requorum.base.user_input import input_files, times_and_names
from requorum.features.backups.packing import parse_recipients
from requorum.features.fleet.definition import fleet_file
from requorum.inventory import find
from requorum.inventory.backups import parse_store
from requorum.survey.datafiles.failures import CannotUnpack
from requorum.survey.datafiles.unpacking import age
from tests.cli.process import Requorum

AGE_KEY, SSH_KEY = pyrage.x25519.Identity.generate(), Ed25519PrivateKey.generate()
AGE_PUBLIC = str(AGE_KEY.to_public())
SSH_PUBLIC = SSH_KEY.public_key().public_bytes(keys.Encoding.OpenSSH, keys.PublicFormat.OpenSSH).decode()
SSH_PRIVATE = SSH_KEY.private_bytes(keys.Encoding.PEM, keys.PrivateFormat.OpenSSH, keys.NoEncryption()).decode()
HOSTS = "schema: requorum/Inventory/v1\ncluster: prod\nhosts:\n  n1: {local: true}\n"


def load(tmp_path, text):
    (path := tmp_path / "requorum.yaml").write_text(text)
    return find.open_inventory(path)


@pytest.mark.parametrize(("text", "seconds"), [("90s", 90), ("1m30s", 90), (" 1.5m ", 90), ("0.5 h", 1800)])
def test_every_setting_reads_the_same_durations(tmp_path, text, seconds):
    inventory = load(
        tmp_path, f"{HOSTS}backups: {{every: '{text}'}}\nafter_recovery: [{{command: [id], timeout: '{text}'}}]\n"
    )
    assert (inventory.backups.every, inventory.after_recovery.hooks[0].seconds) == (seconds, seconds)
    error = Requorum(tmp_path, in_process=True)("survey", "-i", tmp_path / "absent", "--wait", text, code=2).err
    assert "absent: No such file" in error


@given(st.text("0123456789._+-eE smhdwy\u0661", max_size=12))
def test_any_text_is_a_duration_or_a_value_error(text):
    try:
        assert times_and_names.parse_duration(text, bare_unit="s") >= 0
    except ValueError as err:
        assert "invalid duration" in str(err)  # noqa: PT017 - either outcome is right


def test_dates_must_be_unambiguous():
    assert {*map(times_and_names.parse_date, ("2027-01-02", "2027-1-2", " 20270102"))} == {datetime.date(2027, 1, 2)}
    for text in ("01/02/2027", "2027-02-30", ""):
        with pytest.raises(ValueError, match="YYYY-MM-DD"):
            times_and_names.parse_date(text)


@pytest.mark.parametrize(
    ("value", "cause"),
    [("prod\u00a0", "U.00A0"), ("pr\u200bod", "U.200B"), ("\u201cprod\u201d", "curly"), ("\u2018prod\u2019", "curly")],
)
def test_pasted_characters_are_refused(tmp_path, value, cause):
    for text in (HOSTS.replace("n1", value), f"{HOSTS}tools: {value}\n"):
        with pytest.raises(UsageError, match=cause):
            load(tmp_path, text)
    with pytest.raises(ValueError, match=cause):
        parse_store(f"{value}x" if value[-1].isspace() else value, tmp_path)
    error = Requorum(tmp_path, in_process=True)("rebuild", tmp_path, "-o", value, code=2).err
    assert "invisible" in error or "curly" in error


@pytest.mark.parametrize("name", ["Ann\u2019s", "\u5907\u4efd\u3000a", "\u0645\u06cc\u200c\u0631"])
def test_spelling_of_other_languages_is_accepted(name):
    assert parse_store(f"/srv/{name}", Path()).url == f"/srv/{name}"


def test_two_stores_in_one_entry_are_refused():
    with pytest.raises(ValueError, match="several stores"):
        parse_store("/a, /b", Path())


def test_labels_are_trimmed(tmp_path):
    load(tmp_path, HOSTS)
    (path := tmp_path / "fleet.yaml").write_text(
        'clusters: [{inventory: requorum.yaml, labels: {a: "x ", b: x\u00a0}}]'
    )
    assert fleet_file.load(path).clusters[0].labels == {"a": "x", "b": "x"}


@pytest.mark.parametrize("text", [f"{HOSTS}---\n", f"---\n---\n{HOSTS}", f"---\n# none\n...\n---\n{HOSTS}"])
def test_empty_documents_are_ignored(tmp_path, text):
    assert load(tmp_path, text).cluster == "prod"


def test_no_break_space_after_a_key_is_named(tmp_path):
    with pytest.raises(UsageError, match=r"line 2: .*U\+00A0"):
        load(tmp_path, HOSTS.replace("cluster: ", "cluster:\u00a0"))


@pytest.mark.parametrize("second", [AGE_PUBLIC, SSH_PUBLIC], ids=["age", "ssh"])
@pytest.mark.parametrize("gap", [" ", " me@here ", " me,"])
def test_recipient_is_never_taken_for_a_comment(tmp_path, second, gap):
    with pytest.raises(UsageError, match="more than one key"):
        parse_recipients([f"{SSH_PUBLIC}{gap}{second}"])
    inventory = load(tmp_path, f"{HOSTS}backups: {{recipients: ['{SSH_PUBLIC}{gap}{second}']}}")
    assert "more than one key" in inventory.backups.problem


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    ("public", "text"),
    [
        (AGE_PUBLIC, f'"{AGE_KEY}"\r\n'),
        (AGE_PUBLIC, f"  {AGE_KEY} # prod\n"),
        (SSH_PUBLIC, SSH_PRIVATE.replace("\n", " \r\n")),
        (SSH_PUBLIC, f"\n{SSH_PRIVATE}".replace("\n", "\n  ")),
    ],
    ids=["quoted", "comment", "trailing spaces", "indented"],
)
def test_key_is_read_as_saved(tmp_path, public, text, encoding):
    (path := tmp_path / "key").write_text(text, encoding)
    age.require_identity([public], [path])
    with pytest.raises(CannotUnpack, match="cannot be decrypted"):
        age.require_identity([str(pyrage.x25519.Identity.generate().to_public())], [path])


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (codecs.BOM_UTF8, "is empty"),
        (AGE_PUBLIC.encode(), "only a public key"),
        (SSH_PUBLIC.encode(), "only a public key"),
        (str(AGE_KEY)[:-3].encode(), "incomplete"),
        (str(AGE_KEY).encode("utf-16-le"), "byte order mark"),
        (SSH_PRIVATE[:120].encode(), "not an intact"),
        (b"AGE-PLUGIN-YUBIKEY-", "incomplete"),
        (b"age-encryption.org/v1\n-> scrypt", "has a passphrase"),
        (b"hello", "no private key"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unusable_key_file_is_explained_without_quoting_it(tmp_path, content, cause):
    (path := tmp_path / "key").write_bytes(content)
    with pytest.raises(CannotUnpack, match=cause) as raised:
        age.require_identity([AGE_PUBLIC], [path])
    assert str(AGE_KEY)[20:40] not in str(raised.value)


def test_secret_from_a_device_or_a_pipe_is_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr(input_files, "WRITER_SECONDS", 0.1)
    with pytest.raises(input_files.LimitError):
        input_files.read_secret(Path("/dev/zero"), 100)
    os.mkfifo(tmp_path / "idle")
    assert input_files.read_secret(tmp_path / "idle", 100) == b""
    with subprocess.Popen(["sh", "-c", "sleep 0.3; echo late"], stdout=subprocess.PIPE) as slow:
        assert input_files.read_secret(Path(f"/dev/fd/{slow.stdout.fileno()}"), 100) == b"late\n"


def test_a_pipe_is_read_once_but_its_descriptor_can_be_reused():
    with open(os.devnull, "rb") as slot:
        path = Path(f"/dev/fd/{slot.fileno()}")
        for secret in (b"first", b"second"):
            with subprocess.Popen(["printf", secret], stdout=subprocess.PIPE) as writer:
                os.dup2(writer.stdout.fileno(), slot.fileno())
                assert [input_files.read_secret(path, 100) for _ in range(2)] == [secret, secret]


def test_tilde_after_an_equals_sign_is_expanded(tmp_path):
    requorum = Requorum(tmp_path, more={"HOME": str(tmp_path)}, in_process=True)
    assert f"{tmp_path}/absent" in requorum("survey", "--inventory=~/absent", code=2).err
