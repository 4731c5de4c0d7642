"""Every kind of key that age accepts opens a backup, with a passphrase too."""

import hashlib
import os
import re

import pyrage
import pytest

from lab.tools import conda, packers
from requorum.base.errors import RequorumError
from requorum.features.backups import packing, publish, spool
from requorum.inventory import backup_section
from requorum.inventory.fields import Field
from tests.cli import terminal
from tests.cli.process import Requorum
from tests.features.backups import stored

pytestmark = pytest.mark.root
PHRASE = "pass phräse"
SNAPSHOT = b"data" * 400_000
SNAPSHOT += hashlib.sha256(SNAPSHOT).digest()
SSH = "ssh-keygen -q -C me@host -f id -t"
KINDS = {
    "ed25519": f"{SSH} ed25519 -a 1 -N '{PHRASE}'",
    "rsa-pem": f"{SSH} rsa -b 2048 -m PEM -N '{PHRASE}'",
    "rsa-pkcs8": f"{SSH} rsa -b 2048 -m PKCS8 -N ''",
    "rsa-large": f"{SSH} rsa -b 4160 -a 1 -N '{PHRASE}'",
}


def store_backup(directory, recipients, blocks=(SNAPSHOT,)):
    draft = stored.manifest(1, recipients=packing.expand_recipients(recipients))
    with spool.open_spool(directory) as work:
        publish.publish(blocks, draft, [stored.directory_store(directory / "store")], work)


def get(directory, code=0, **variables):
    words = "backup", "get", "latest", directory / "out", "--store", directory / "store", "--identity", directory / "id"
    result = Requorum(directory, more=variables)(*words, code=code)
    assert PHRASE not in result.err
    assert code or (directory / "out/snapshot.db").read_bytes() == SNAPSHOT
    return result.err


def check_passphrase(directory):
    file = directory / "phrase"
    assert "has a passphrase" in get(directory, code=1)
    file.write_text("wrong\n")
    assert "does not open" in get(directory, code=1, REQUORUM_IDENTITY_PASSPHRASE_FILE=str(file))
    file.write_text(f"{PHRASE}\r\n")
    get(directory, REQUORUM_IDENTITY_PASSPHRASE_FILE=str(file))


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_ssh_keys(tmp_path, kind):
    packers.prepare(tmp_path)
    packers.shell(tmp_path, KINDS[kind])
    store_backup(tmp_path, [str(tmp_path / "id.pub")])
    (check_passphrase if PHRASE in KINDS[kind] else get)(tmp_path)
    if kind == "rsa-large":

        def broken():
            yield SNAPSHOT[:5000]
            raise RequorumError("the source failed")

        with pytest.raises(RequorumError, match="the source failed"):
            store_backup(tmp_path / "out", [str(tmp_path / "id.pub")], broken())
        assert not list((tmp_path / "out").rglob("store/*/*/manifest.json"))


@pytest.mark.slow
@pytest.mark.parametrize("armored", [False, True])
def test_an_age_key_with_a_passphrase(tmp_path, armored):
    key = pyrage.x25519.Identity.generate()
    (tmp_path / "id").write_bytes(pyrage.passphrase.encrypt(f"# a key\n{key}\n".encode(), PHRASE, armored))
    store_backup(tmp_path, [str(key.to_public())])
    if armored:
        check_passphrase(tmp_path)
        return
    words = "backup", "get", "latest", tmp_path / "out", "--store", tmp_path / "store", "--identity", tmp_path / "id"
    code, screen = terminal.dialogue(Requorum(tmp_path), words, ("Passphrase", "wrong"), ("Passphrase", PHRASE))
    assert (code, PHRASE in screen) == (0, False)


@pytest.mark.slow
def test_post_quantum_keys(tmp_path, monkeypatch):
    conda.install(tmp_path / "age", ["age>=1.3"])
    old_path = os.environ["PATH"]
    monkeypatch.setenv("PATH", f"{tmp_path}/age/bin:{old_path}")
    packers.shell(tmp_path, "age/bin/age-keygen -pq -o id; age/bin/age-keygen -y id > id.pub")
    store_backup(tmp_path, [str(tmp_path / "id.pub")])
    assert "install age" in get(tmp_path, code=1, PATH="/nonexistent")
    get(tmp_path)


def test_a_key_that_needs_a_missing_program_is_reported(monkeypatch):
    monkeypatch.setenv("PATH", "/nonexistent")
    with pytest.raises(RequorumError, match="only the age program can use, and the age program is not installed"):
        packing.require_encryptable([f"age1yubikey1{'q' * 60}"], secrets=False)


def test_recipients_files(tmp_path):
    secrets = [pyrage.x25519.Identity.generate() for _ in range(2)]
    first, second = (str(secret.to_public()) for secret in secrets)

    def read(text, encoding="utf-8"):
        (tmp_path / "keys.txt").write_bytes(text.encode(encoding))
        settings, errors = backup_section.parse(Field({"recipients": ["keys.txt"]}, ("backups",)), tmp_path)
        assert not re.search("AGE-SECRET|hunter2", str(errors))
        return settings.recipients, len(errors)

    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        assert read(f"# team\r\n\r\n {first} \r\n{second}", encoding) == ((first, second), 0)
    for text in (
        "",
        "# none\n",
        f"{first} {second}\n",
        f"# {first}\n{secrets[0]}\n",
        f"{first}\nhunter2\n",
        first[:-1],
    ):
        assert read(text) == ((), 1)
