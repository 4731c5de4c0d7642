"""``backup setup`` and its recovery kit, with a real etcd. No timer is installed; tests/lab does that."""

import json
import os
import re
import shlex
import stat
from dataclasses import replace
from pathlib import Path

import pyrage
import pytest

from requorum.features.backups.commands.setup import keys
from requorum.features.backups.stores import signatures
from requorum.inventory import kit_file
from requorum.inventory.backups import Signing
from requorum.inventory.find import open_inventory
from requorum.operations.hosts import HostSelection
from tests import suggested
from tests.cli import history
from tests.cli.process import Requorum, wait_until, warning_codes
from tests.cli.terminal import dialogue
from tests.cli.test_on_call import follow
from tests.features.backups.recovery_site import Site, new_key, sites  # noqa: F401
from tests.features.backups.signing import new_signer

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

QUIET = ("--yes", "--no-schedule")
PLAIN = (*QUIET, "--no-archive", "--no-include-secrets")


@pytest.fixture
def site(sites):  # noqa: F811
    site = sites()
    site.write()
    return site


@pytest.fixture
def store(tmp_path):
    return tmp_path / "store"


@pytest.fixture
def laptop(tmp_path):
    """An operator on a machine that has never seen the cluster."""
    (tmp_path / "laptop").mkdir()
    requorum = Requorum(tmp_path / "laptop")
    yield requorum
    requorum.kill_all()


def set_up(site, store, *options, code=0):
    return site.json("backup", "setup", "--store", store, *(options or PLAIN), code=code)


def lose_machine(site, kit, laptop):
    """Keep only the kit."""
    copy = Path(kit).rename(laptop.state / "prod.kit")
    for key in site.requorum.state.glob("signing/*"):
        key.unlink()
    return copy


def confirmed(requorum, *words):
    name = requorum.json(*words, "--dry-run", code=(0, 3))["cluster"]
    return requorum.json(*words, "--yes", "--confirm", name, code=(0, 3))


def secrets_of(kit):
    opened = kit_file.load(Path(kit))
    return [*opened.identities, *opened.signing_key.splitlines()[3:5]]


def assert_hidden(secrets, *directories, texts=()):
    files = [path for directory in directories for path in directory.rglob("*") if path.is_file()]
    contents = [path.read_bytes() for path in files if path.suffix not in (".kit", ".key")]
    contents += [text.encode() for text in texts]
    assert not [secret[:8] for secret in secrets for content in contents if secret.encode() in content]


def test_one_command_stores_a_tested_backup_and_repeating_it_changes_no_key(site, store):
    inventory = site.cluster.inventory
    before = f"# ours\n{inventory.read_text()}# the end\n"
    inventory.write_text(before)
    report = set_up(site, store, *QUIET)

    settings, kit = open_inventory(inventory).backups, Path(report["kit"])
    assert (settings.include_secrets, settings.archive.every, settings.every) == (True, 60, 6 * 3600)
    assert [line for line in inventory.read_text().splitlines() if line in before.splitlines()] == before.splitlines()
    assert stat.S_IMODE(kit.stat().st_mode) == 0o600
    assert [copy["result"] for copy in report["restores"][0]["copies"]] == ["restored"]
    assert {path.suffix for path in store.glob("prod/*/*.zst*")} == {".age"}
    assert all([*path.parent.glob("manifest.json.*.sig")] for path in store.glob("prod/*/manifest.json"))
    assert not (site.requorum.state / "backups").exists()

    written = [inventory, kit, Path(settings.signing.key)]
    contents = [path.read_bytes() for path in written]
    again = site.requorum("-vv", "backup", "setup", *site.hosts, "--store", store, *QUIET, code=0)
    assert [path.read_bytes() for path in written] == contents
    assert str(kit) in again.out
    texts = [json.dumps(report), again.out, again.err, inventory.read_text()]
    assert_hidden(secrets_of(kit), site.requorum.state, store, texts=texts)


def test_kit_alone_restores_from_a_new_machine_and_the_backups_continue(site, store, laptop):
    kit = lose_machine(site, set_up(site, store, *QUIET)["kit"], laptop)
    site.write()
    laptop("backup", "archive", "--kit", kit, code=0)
    site.wipe()
    site.cluster.inventory.rename(site.cluster.root / "lost.yaml")
    commands = [shlex.split(line)[1:] for line in kit.read_text().splitlines() if line.startswith("  requorum ")]
    survey = laptop.json("survey", "--kit", kit, code=(0, 3))
    assert survey["next"][0]["argv"].count("--kit") == 1

    report = confirmed(laptop, *commands[1])
    assert (site.served(), report["backup"]["state"]) == (site.keys, "created")
    laptop("backup", "verify", "--kit", kit, code=0)
    laptop("backup", "get", "latest", laptop.state.parent / "files", "--kit", kit, code=0)
    assert_hidden(secrets_of(kit), laptop.state, store)
    assert not (laptop.state / "signing").exists()

    laptop.fails("usage", "backup", "schedule", "--kit", kit, code=2)
    assert laptop.json(*commands[-1], *QUIET)["kit_is_new"] is False
    kit = kit.rename(laptop.state.parent / "offline")
    laptop("backup", "create", code=0)
    laptop("backup", "verify", "--kit", kit, code=0)


def test_kit_restores_at_new_addresses_and_never_redirects_that_run(sites, site, store, laptop):  # noqa: F811
    kit = lose_machine(site, set_up(site, store)["kit"], laptop)
    site.wipe()
    new = sites("second", start=False)
    (command,) = re.findall(r"requorum (.*) --hosts A,B,C (--move)", kit.read_text())
    report = confirmed(laptop, *shlex.split(" ".join(command)), *new.hosts)
    assert (new.served(), report["backup"]["cluster"], report["backup"]["state"]) == (site.keys, "prod", "created")
    assert "other hosts" in laptop.fails("usage", "rollback", report["run"], "--kit", kit, "--dry-run", code=2).err

    ended = laptop("backup", "setup", "--kit", kit, *new.hosts, *QUIET, code=3)
    (renew,) = [command for line in ended.err.splitlines() for command in suggested.commands(line)]
    renewed = laptop.json(*shlex.split(renew.replace("FILE", "new.kit"))[1:], *QUIET)
    assert kit_file.load(Path(renewed["kit"])).identities == kit_file.load(kit).identities


def test_interrupted_restore_is_resumed_with_the_kit(site, store, laptop):
    kit = lose_machine(site, set_up(site, store)["kit"], laptop)
    site.wipe()
    yes = "--yes", "--confirm", laptop.json("restore", "latest", "--kit", kit, "--dry-run", code=(0, 3))["cluster"]
    laptop.killed_at("done", "fence", 1, "restore", "latest", "--kit", kit, *yes)
    report = laptop.json("resume", laptop.run_name(), "--kit", kit, *yes, code=(0, 3))
    assert (site.served(), report["backup"]["state"]) == (site.keys, "created")


def test_set_up_that_stopped_after_the_kit_continues_with_its_keys(site, store):
    before = site.cluster.inventory.read_text()
    first = set_up(site, store)
    site.cluster.inventory.write_text(before)
    (site.requorum.state / "signing/prod.key").unlink()
    second = set_up(site, store)
    assert (second["kit_is_new"], second["added"]) == (False, first["added"])
    assert site.json("backup", "verify", "--all", "--kit", first["kit"], code=0)["passed"]


def test_killed_set_ups_leave_no_backup_that_the_kit_cannot_open(site, store):
    state, inventory = site.requorum.state, site.cluster.inventory
    for reached in (
        (state / "signing/prod.key").exists,
        (state / "kits/prod.kit").exists,
        lambda: "recipients" in inventory.read_text(),
        lambda: any(store.glob("prod/*/manifest.json")),
    ):
        child = site.requorum.start("backup", "setup", *site.hosts, "--store", store, *PLAIN)
        wait_until(reached, "the set-up gets further", 60)
        child.kill()
        child.communicate()
    kit = set_up(site, store)["kit"]
    assert len(open_inventory(inventory).backups.recipients) == 1
    assert site.json("backup", "verify", "--all", "--kit", kit, code=0)["passed"]


def test_kit_that_has_gone_offline_is_not_replaced(site, store, tmp_path):
    kit = Path(set_up(site, store)["kit"])
    kit.rename(tmp_path / "offline")
    report = set_up(site, store, code=3)
    assert (warning_codes(report), report["added"], kit.exists()) == (["kit-not-tested"], [], False)
    assert warning_codes(set_up(site, tmp_path / "offsite", code=3)) == ["kit-outdated", "kit-not-tested"]
    report = set_up(site, store, *PLAIN, "--save-kit", tmp_path / "second", code=3)
    assert (report["added"], warning_codes(report)) == (["recipients"], ["kit-new-key"])
    for path in ("offline", "second"):
        site.json("backup", "verify", "--kit", tmp_path / path, code=0)


def test_keys_made_by_hand_go_into_the_kit(site, store, tmp_path):
    encrypt, decrypt = new_key(tmp_path / "backup.key")
    site.configure(stores=[store], recipients=[encrypt[1]], **new_signer(tmp_path / "signing.key"))
    old, _ = site.back_up()
    report = site.json("backup", "setup", *QUIET, *decrypt, code=0)
    assert report["added"] == ["every"]
    site.json("backup", "verify", old.partition("/")[2], "--kit", report["kit"], code=0)


def test_nothing_is_written_for_a_set_up_that_cannot_work(sites, site, store, tmp_path, laptop):  # noqa: F811
    other, before = sites("prod"), site.cluster.inventory.read_text()
    (tmp_path / "file").write_text("mine")
    words = "backup", "setup", *PLAIN
    site.fails("usage", *words, code=2)
    site.fails("no-terminal", "backup", "setup", "--store", store)
    site.fails("store-failed", *words, "--store", tmp_path / "file/store", code=1)
    for options in (("--name", "a/b"), ("--every", "5s"), ("--save-kit", tmp_path / "file")):
        site.fails("usage", *words, "--store", store, *options, code=2)
    assert not [*site.requorum.state.glob("kits"), *site.requorum.state.glob("signing")]

    set_up(other, store)
    site.fails("usage", *words, "--store", store, code=2)  # the kit of that name is the other cluster's
    Site(site.cluster, laptop).fails("store-other-cluster", *words, "--store", store)
    assert (site.cluster.inventory.read_text(), (tmp_path / "file").read_text()) == (before, "mine")
    set_up(site, store, *PLAIN, "--name", "another")


def test_failed_schedule_says_what_is_in_place(site, store, tmp_path):
    # A systemctl that reports no version stands for a machine without systemd, so no real timer is installed.
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/systemctl").write_text("#!/bin/sh\n")
    (tmp_path / "bin/systemctl").chmod(0o755)
    site.requorum.more = {**site.requorum.more, "PATH": f"{tmp_path}/bin:{os.environ['PATH']}"}
    ended = site.requorum("backup", "setup", *site.hosts, "--store", store, "--yes", code=1)
    assert all(text in ended.err for text in ("kits/prod.kit", "a tested backup is stored", "--on HOST"))
    (command,) = suggested.commands(ended.hint)
    assert "--store" not in command
    site.requorum(*shlex.split(command)[1:], code=0)


def test_hosts_without_etcd_leave_no_inventory(laptop, store):
    laptop("backup", "setup", "--hosts", "localhost", "--store", store, *QUIET, code=1)
    assert not (laptop.state / "requorum.yaml").exists()


def test_inventory_of_other_hosts_is_not_taken_over(laptop, store):
    (laptop.state / "requorum.yaml").write_text("schema: requorum/Inventory/v1\nhosts: {a: {address: 127.0.0.2}}\n")
    words = "backup", "setup", "--hosts", "localhost", "--store", store, *QUIET
    assert "other hosts" in laptop.fails("usage", *words, code=2).err


def test_questions_and_passphrase_on_a_terminal(site, store, tmp_path):
    script = [("The store", str(store)), ("Archive the WAL", "n"), ("certificates", ""), ("a passphrase?", "y")]
    script += [("Passphrase for the kit", "open sesame"), ("Repeat", "open sesame")]
    code, shown = dialogue(site.requorum, ["backup", "setup", *site.hosts, "--no-schedule"], *script)
    settings, kit = open_inventory(site.cluster.inventory).backups, site.requorum.state / "kits/prod.kit"
    assert (code, settings.archive, settings.include_secrets) == (0, None, True), shown
    assert "AGE-SECRET" not in kit.read_text()
    code, shown = dialogue(site.requorum, ["backup", "create", "--kit", kit], ("Passphrase for", "open sesame"))
    assert (code, "open sesame" in shown) == (0, False), shown


@pytest.mark.root
def test_kit_has_the_s3_server_and_its_ca(site, minio, laptop, monkeypatch):
    kit = lose_machine(site, set_up(site, minio.store().url)["kit"], laptop)
    for name in ("AWS_ENDPOINT_URL", "AWS_CA_BUNDLE"):
        monkeypatch.delenv(name)
    (entry,) = kit_file.load(kit).inventory["backups"]["stores"]
    assert (entry["endpoint"], entry["ca_file"]) == (minio.endpoint, "ca-1.pem")  # before anything could ask AWS
    assert minio.env["AWS_SECRET_ACCESS_KEY"] not in kit.read_text()
    laptop("backup", "verify", "--kit", kit, code=0)


@pytest.mark.parametrize("has_settings", [False, True], ids=["asked for a backup", "asked for a key"])
def test_guide_takes_the_kit(site, store, laptop, has_settings):
    before = site.cluster.inventory.read_text()
    kit = lose_machine(site, set_up(site, store)["kit"], laptop)
    if not has_settings:
        site.cluster.inventory.write_text(before)
    site.wipe()
    followed = follow(laptop, site.cluster, replies={"kit (Enter": str(kit)})
    assert followed.code in (0, 3), followed
    assert site.served() == site.keys
    assert len([*store.glob("prod/*/manifest.json")]) == 2
    assert not [row for row in followed.rows if "backup setup" in row]


def test_recovery_without_backups_ends_by_suggesting_the_set_up(site, store):
    history.stop(site.cluster)
    last = site.requorum("recover", *site.hosts, *site.yes, code=(0, 3)).out.splitlines()[-1]
    assert last == f"next: requorum backup setup -i {site.cluster.inventory}"
    script = [("The store", str(store)), ("Archive the WAL", "n"), ("certificates", ""), ("a passphrase?", "")]
    assert dialogue(site.requorum, [*shlex.split(last)[2:], "--no-schedule"], *script)[0] == 0
    history.stop(site.cluster)
    assert "backup setup" not in site.requorum("recover", *site.hosts, *site.yes, code=(0, 3)).out


def test_store_on_a_host_is_reached_through_that_hosts_login(tmp_path):
    (file := tmp_path / "requorum.yaml").write_text(
        "schema: requorum/Inventory/v1\nhosts: {cp1: {address: 127.0.0.9, user: ubuntu, port: 2222}}\n"
        "backups: {name: prod, stores: ['cp1:/backups']}\n"
    )
    at = HostSelection(inventory_path=file, typed=True)
    inventory = at.inventory()
    (tmp_path / "signing").write_bytes(signatures.new_key())
    signing = Signing(signers=(signatures.SigningKey(tmp_path / "signing").public,), key=str(tmp_path / "signing"))
    choice = keys.KitChoice(path=tmp_path / "kit", identities=(str(pyrage.x25519.Identity.generate()),))
    keys.write_kit(choice, inventory, replace(inventory.backups, signing=signing), "")

    def store_with(hosts):
        return HostSelection(kit=choice.path, hosts=hosts).inventory().backups.stores[0].url

    assert [*map(store_with, ("", "127.0.0.8"))] == ["cp1:/backups", "root@127.0.0.9:/backups"]


def test_another_clusters_kit_changes_nothing(sites, site, store, laptop):  # noqa: F811
    kit, staging = set_up(site, store)["kit"], Site(sites("staging").cluster, laptop)
    before = staging.cluster.inventory.read_text()
    staging.fails("store-other-cluster", "backup", "setup", "--kit", kit, *QUIET)
    assert (staging.cluster.inventory.read_text(), [*laptop.state.glob("signing")]) == (before, [])


def test_backups_resume_in_a_new_store_if_the_kits_is_lost(site, tmp_path, laptop):
    before = site.cluster.inventory.read_text()
    kit = lose_machine(site, set_up(site, tmp_path / "disk/store")["kit"], laptop)
    site.cluster.inventory.write_text(before)
    (tmp_path / "disk").rename(tmp_path / "moved")
    (tmp_path / "disk").touch()
    words, site = ("backup", "setup", "--kit", kit, *QUIET), Site(site.cluster, laptop)
    assert "--store URL" in site.fails("store-failed", *words, code=1)
    report = site.json(*words, "--store", tmp_path / "moved/store", code=3)
    assert (warning_codes(report), len(report["backups"][0]["stores"])) == (["kit-outdated"], 1)


def test_passphrase_for_an_existing_kit_is_refused(site, store):
    set_up(site, store)
    assert "--save-kit" in site.fails("usage", "backup", "setup", *PLAIN, "--passphrase", code=2)
