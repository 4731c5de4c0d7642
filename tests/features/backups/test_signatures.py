"""A signed store, and what someone who can write to it may try."""

import json
import os
import re
import shlex
import shutil
import subprocess
import time
from pathlib import Path
from random import Random

import pytest
import yaml

from requorum.base.errors import RequorumError, UsageError
from requorum.features.backups import due
from requorum.features.backups.archive import layout, upkeep
from requorum.features.backups.commands import listing, prune, targets, verify
from requorum.features.backups.commands.schedule import first_key
from requorum.features.backups.stores import signatures
from requorum.features.backups.stores.opening import open_stores
from requorum.features.rehearsal import cluster
from requorum.inventory import signers
from requorum.inventory.backups import Retention, StoreSettings
from tests.cli.process import finding_codes, warning_codes
from tests.features.backups import archiving, test_archive, test_timelines
from tests.features.backups.signing import new_signer

pytestmark = [pytest.mark.etcd, pytest.mark.root]
start = test_archive.start
MANUAL = Path(__file__).parents[3] / "docs/reference/signatures.md"
KINDS = {
    "manifest": "*/manifest.json",
    "verification": "*/verified-*.json",
    "shipment": "wal/*/*.wal",
    "record": "timelines/*.json",
}


def configure(site, **settings):
    document = yaml.safe_load(site.inventory.read_text())
    document["backups"] = {key: value for key, value in (document["backups"] | settings).items() if value}
    site.inventory.write_text(yaml.safe_dump(document))


def signatures_of(path):
    return [*path.parent.glob(f"{path.name}.*.sig")]


def codes(report):
    return {reason.code for reason in report.warning_reasons}


def test_openssh_checks_every_signature_in_a_copy(start):
    site = start()
    configure(site, **(signer := new_signer(site.root / "signing")))
    site.rounds(3)
    with open_stores([StoreSettings(url=str(site.store))]) as (keyless,):
        upkeep.merge(keyless, layout.pieces_in(keyless.objects()))
    assert len(site.objects()) == 3
    with open_stores(site.where.inventory().backups.stores) as (store,):
        upkeep.merge(store, layout.pieces_in(store.objects()))
    assert len([*site.store.glob("prod/wal/*/*.sig")]) == len(site.objects()) == 1

    (site.root / "signing").unlink()
    site("backup", "copy", "--to", site.root / "offsite", key=False)
    shutil.rmtree(site.store)
    (site.root / "offsite").rename(site.store)
    (site.root / "allowed").write_text(f"backups {signer['signers'][0]}\n")
    script = re.search(r"```sh\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1]
    for pattern in KINDS.values():
        (path,) = site.store.glob(f"prod/{pattern}")
        env = os.environ | {"OBJECT": str(path.relative_to(site.store)), "SIGNERS": str(site.root / "allowed")}
        subprocess.run(["sh", "-ec", script], cwd=site.store, env=env, check=True)

    site.wipe()
    assert "signing key" in site("restore", "latest", *site.yes(), code=(0, 3)).err
    assert site.served() == site.keys()


def tamper(site, kind, change):
    """Change the newest object of one kind. ``later`` has newer ones, which are signed for the cluster "other"."""
    ours, later = site.store / "prod", site.root / "later/other"
    path = max(ours.glob(KINDS[kind]))
    if change == "altered":
        path.write_bytes(path.read_bytes().replace(b'"schema"', b' "schema"', 1))
    elif change == "stripped":
        signatures_of(path)[0].unlink()
    elif change == "renamed" and kind == "manifest":
        path.parent.rename(ours / f"21{path.parent.name[2:]}")
    elif change == "renamed":
        name = path.name.replace("verified-20", "verified-21").replace("-r", "-r9").replace(".start.", ".rollback.")
        for file in (*signatures_of(path), path):
            file.rename(file.with_name(file.name.replace(path.name, name)))
    else:
        new = min(it for it in later.glob(KINDS[kind]) if not (ours / it.relative_to(later)).exists())
        for file in new.parent.iterdir() if kind == "manifest" else (new, *signatures_of(new)):
            if change == "from another cluster" or file.suffix != ".sig":
                (ours / file.relative_to(later)).parent.mkdir(exist_ok=True)
                shutil.copy(file, ours / file.relative_to(later))


def test_no_changed_object_is_used_or_gets_a_backup_pruned(start):
    site = start()
    configure(site, **new_signer(site.root / "signing"))
    site.rounds(1)
    time.sleep(1)  # IDs count seconds
    newest = site.json("backup", "create")["id"]
    site.rounds(2)
    shutil.copytree(site.store, site.root / "genuine")
    genuine = site.keys()

    site("backup", "verify")
    site.rounds(1)
    site("backup", "create")
    revision = site.writes[len(genuine) - 1].revision
    site.wipe()
    site.running = cluster.start(site.members, site.etcd_dir)
    site("backup", "archive", code=4)  # records a wipe
    site.wipe()
    shutil.copytree(site.store / "prod", site.root / "later/other", ignore=shutil.ignore_patterns("*.sig", "pinned"))
    site("backup", "sign", "--all", "--store", site.root / "later", "--cluster", "other")

    for kind in KINDS:
        for change in ("added", "altered", "renamed", "stripped", "from another cluster"):
            shutil.rmtree(site.store)
            shutil.copytree(site.root / "genuine", site.store)
            tamper(site, kind, change)
            case, is_new = f"{kind} {change}", change in ("added", "from another cluster")

            keys, plan = site.restorable()
            assert keys == (genuine if is_new or kind != "shipment" else site.keys(10)), case
            assert plan.source.db.endswith(newest) == (is_new or kind != "manifest"), case
            with targets.open_targets(site.where) as (target,):
                listed = listing.list_backups(target)
                assert [(it.cause, it.state) for it in listed.timelines] in ([], [("start", "current")]), case
                if change == "altered":
                    assert listed.warnings or not verify.verify(target, site.where).passed, case
                else:
                    assert "objects-unsigned" in codes(listed) & codes(plan), case
                assert all(it.manifest.revision <= revision for it in due.recent(target.stores[0], "prod")), case
                pruned = prune.prune_store(target.stores[0], "prod", Retention(last=2))
                assert not pruned.removed, case


@pytest.mark.slow
def test_an_unsigned_backup_is_used_only_by_name(start):
    site = start()
    signer = new_signer(site.root / "signing")
    configure(site, every="1d", **signer)
    site.write(3)
    genuine = site.back_up().id
    site.write(3)
    time.sleep(1)  # IDs count seconds
    configure(site, signers=None, signing_key=None)
    forged = site.json("backup", "create")["id"]
    configure(site, **signer)
    assert "objects-unsigned" in finding_codes(site.json("check", code=1, answers=True))
    site.wipe()

    assert [it["db"] for it in site.json("survey")["verdict"]["sources"]] == [f"prod/{genuine}"]
    assert "backup-unsigned" in warning_codes(site.json("backup", "verify", forged, code=3))
    for words in (("restore", forged, "--dry-run"), ("plan", "--source", f"snapshot prod/{forged}")):
        assert "backup-unsigned" in site(*words, "-o", "json", code=(0, 3)).out

    # A plan that chose a signed backup does not run once that backup has lost its signature.
    assert "backup sign" in site("plan", code=4).err
    site("plan", "--source", f"snapshot prod/{genuine}", "--save", site.root / "plan.yaml", code=(0, 3))
    yes = site.yes()
    signatures_of(site.store / "prod" / genuine / "manifest.json")[0].unlink()
    assert "no valid signature" in " ".join(
        site("recover", "--plan", site.root / "plan.yaml", *yes, code=(1, 4, 6, 7)).err.split()
    )

    (site.store / "prod" / forged / "manifest.json").unlink()
    with pytest.raises(RequorumError, match="no usable backup"):
        site.restorable()
    site("restore", forged, *yes, code=3)
    assert site.served() == site.keys()


def test_an_old_store_is_signed_and_its_signer_replaced(start):
    site = start()
    site.add_setting("every: 1d")
    site.rounds(2)
    before = site.inventory.read_text()
    assert "not an etcd host" in site("backup", "schedule", "--sign", "--on", "typo", code=2).err
    assert site.inventory.read_text() == before
    with first_key.with_signer(site.where, dry_run=False):
        old = site.where.inventory().backups.signing
    assert Path(old.key).stat().st_mode & 0o077 == 0
    assert site.json("backup", "list", code=3)["latest"] == ""
    assert len(site.json("backup", "sign", "--all", "--dry-run")["copies"]) == 5
    assert not [*site.store.rglob("*.sig")]

    (snapshot,) = site.store.glob("prod/*/snapshot*")
    archiving.flip(snapshot)
    assert "was altered" in site("backup", "sign", "--all", code=3).err
    archiving.flip(snapshot)
    site("backup", "sign", snapshot.parent.name[-6:])

    new = new_signer(site.root / "signing")
    configure(site, signing_key=new["signing_key"])
    assert "is not that of a signer" in " ".join(site("backup", "create", code=2).err.split())
    configure(site, signers=[*old.signers, *new["signers"]])
    site.rounds(1)
    site("backup", "sign", "--renew")
    configure(site, **new)
    assert site.json("backup", "list")["latest"] == snapshot.parent.name
    assert site.restorable()[0] == site.keys()

    site("backup", "create")
    site("backup", "prune", "--keep-last=1")
    assert not snapshot.parent.exists()
    configure(site, signers=["missing.pub"])
    with pytest.raises(RequorumError, match="no usable backup"):
        site.restorable()


@pytest.mark.slow
def test_a_recovery_asks_before_it_drops_unsigned_shipments(start):
    site = start()
    configure(site, **new_signer(site.root / "signing"))
    site.rounds(2)
    site.wipe()
    signatures_of(site.objects()[-1])[0].unlink()
    error = site("plan", code=4).err
    site.requorum(*shlex.split(re.search("`requorum (backup sign prod/wal[^`]*)`", error)[1]), code=0)
    assert site.restorable()[0] == site.keys()


def test_new_signers_do_not_hide_a_wipe(start):
    site = start()
    site.write(3)
    site.back_up()
    test_timelines.come_back_empty(site)
    configure(site, **new_signer(site.root / "signing"))
    assert "--new-cluster" in site("backup", "create", code=4).err
    assert not [*site.store.rglob("*.sig")]


def test_changed_keys_and_names_are_rejected(tmp_path):
    (public,), rng = signers.read(new_signer(tmp_path / "key")["signers"][0], tmp_path), Random(1)
    name = signatures.SigningKey(tmp_path / "key").sign("prod/a/manifest.json", bytes(32))[0]
    assert signatures.signed_digest(name, (public,)) == bytes(32)
    for at, character in enumerate(name):
        other = rng.choice("Aa0-./\n".replace(character, ""))
        assert signatures.signed_digest(name[:at] + other + name[at + 1 :], (public,)) is None
    for text in ("key", public[:-1], f"{public} {public}", json.dumps(public), "\0", "~nobody-here/x"):
        with pytest.raises(ValueError, match="public key"):
            signers.read(text, tmp_path)
    for number, options in enumerate([("-N", "passphrase"), ("-t", "ecdsa")]):
        new_signer(tmp_path / str(number), *options)
        with pytest.raises(UsageError, match="without a passphrase"):
            signatures.SigningKey(tmp_path / str(number))
