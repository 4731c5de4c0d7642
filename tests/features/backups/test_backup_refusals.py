"""No backup is taken from an ambiguous cluster, and a store without a trusted backup never passes as good."""

import pytest
import yaml

from tests.cli.process import Requorum
from tests.features.backups.creating import running
from tests.features.backups.signing import new_signer
from tests.features.backups.stored import contents, directory_store, write


@pytest.mark.etcd
@pytest.mark.slow
def test_inventory_that_mixes_two_clusters_is_not_backed_up(tmp_path, etcd_dir):
    with running(tmp_path / "a", etcd_dir, 1) as ours, running(tmp_path / "b", etcd_dir, 1) as theirs:
        inventory, other = (yaml.safe_load((live.work / "requorum.yaml").read_text()) for live in (ours, theirs))
        inventory["hosts"]["m2"] = other["hosts"]["m1"]
        (ours.work / "requorum.yaml").write_text(yaml.safe_dump(inventory))
        error = ours.create(code=4)["error"]
    assert error["code"] == "member-diverged"
    assert "different clusters" in error["message"]
    assert not list(ours.store.glob("prod/*"))


def test_unsigned_backup_is_neither_copied_nor_verified(tmp_path):
    store, other = directory_store(tmp_path / "store"), directory_store(tmp_path / "other")
    name, (signer,) = write(store, 0).name, new_signer(tmp_path / "key")["signers"]
    requorum = Requorum(tmp_path, {"REQUORUM_SIGNERS": signer}, in_process=True)
    before = contents(store), contents(other)
    for words in (["copy", name, "--to", other.url], ["verify"]):
        assert "no valid signature" in requorum.fails("no-source", "backup", *words, "--store", store.url, code=6).err
    assert (contents(store), contents(other)) == before


def test_store_with_only_an_incomplete_upload_fails_verification(tmp_path):
    store = directory_store(tmp_path / "store")
    (write(store, 0) / "manifest.json").unlink()
    requorum, before = Requorum(tmp_path, in_process=True), contents(store)
    assert "no backup of" in requorum.fails("no-source", "backup", "verify", "--store", store.url, code=6).err
    assert contents(store) == before
