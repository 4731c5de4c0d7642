"""Certificates and keys come back from a stored backup, on a cluster whose peers use TLS."""

import datetime
import io
import json
import os
import shutil
import signal
import tarfile
from dataclasses import replace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from lab import programs
from lab.machines import certificates
from requorum.features.backups import host_archive, publish, spool
from requorum.features.backups.host_archive import Saved
from requorum.hosts.system import processes
from requorum.hosts.system.ownership import Owner
from requorum.reports.backup_manifest import BackupHost
from tests import forked
from tests.cli.process import warning_codes
from tests.features.backups import recovery_site, stored
from tests.features.backups.signing import new_signer
from tests.features.rehearsal import killer

pytestmark = [pytest.mark.etcd, pytest.mark.root]
sites = recovery_site.sites
NOBODY = 65534


def pki(member):
    return member.directory / "etc/pki"


def issue(site, address="127.0.0.1"):
    """Give every member a certificate from a new CA."""
    ca = site.cluster.root / "ca"
    shutil.rmtree(ca, ignore_errors=True)
    certificates.generate(ca, {member.name: [address] for member in site.cluster.members})
    for member in site.cluster.members:
        pki(member).mkdir(parents=True, exist_ok=True)
        pki(member).chmod(0o750)
        for source, name in (("ca", "ca"), (f"member-{member.name}", "peer")):
            for suffix, mode in ((".pem", 0o644), ("-key.pem", 0o640)):
                shutil.copy(ca / f"{source}{suffix}", pki(member) / f"{name}{suffix}")
                (pki(member) / f"{name}{suffix}").chmod(mode)
        # The owner of the directory that survives may also own what is put back in it.
        for path in (member.directory, pki(member), pki(member) / "peer-key.pem"):
            os.chown(path, NOBODY, NOBODY)


def state(site):
    paths = [path for member in site.cluster.members for path in (member.directory / "etc").rglob("*")]
    return {
        path: (path.is_file() and path.read_bytes(), path.stat().st_mode, path.stat().st_uid, path.stat().st_gid)
        for path in paths
    }


def erase(site):
    for member in site.cluster.members:
        shutil.rmtree(member.directory / "etc", ignore_errors=True)


@pytest.fixture
def secured(sites, tmp_path):
    """``secured()`` returns a serving cluster with one backup, and the options that open that backup."""

    def create(size=1):
        site = sites(size=size, start=False)
        issue(site)
        for member in site.cluster.members:
            for other in site.cluster.members:
                site.cluster.replace_in_config(member, other.peer_url, other.peer_url.replace("http:", "https:"))
            names = {"cert-file": "peer.pem", "key-file": "peer-key.pem", "trusted-ca-file": "ca.pem"}
            lines = "".join(f"\n  {key}: {pki(member) / name}" for key, name in names.items())
            site.cluster.set(member, peer_transport_security=lines)
        site.cluster.start()
        recipient, identity = recovery_site.new_key(tmp_path / "key")
        site.configure(stores=[tmp_path / "store"], recipients=recipient[1:], include_secrets=True)
        site.back_up()
        return site, identity

    return create


@pytest.mark.slow
def test_restore_puts_back_missing_files_and_a_rollback_removes_them(secured):
    site, identity = secured(2)
    before = state(site)
    site.wipe()
    erase(site)
    shown = site.requorum("restore", "latest", "--dry-run", *identity, *site.hosts, code=0).out
    assert "m2 gets 4 files" in shown
    printed = programs.run(
        ["openssl", "x509", "-noout", "-fingerprint", "-sha256", "-in", site.cluster.root / "ca/ca.pem"]
    )
    assert shown.count(printed.stdout.strip().partition("=")[2]) == 2
    assert state(site) == {}
    report = site.json("restore", "latest", *identity, *site.yes)
    assert (state(site), site.served()) == (before, site.keys)
    assert len(report["keys_put_back"]) == 8
    journal = "".join(path.read_text() for path in (site.requorum.state / "runs").rglob("*.json*"))
    assert "PRIVATE KEY" not in journal + shown
    site.json("rollback", report["run"], *site.yes)
    assert state(site) == {}


@pytest.mark.slow
def test_recover_keeps_later_writes_and_replaces_only_what_does_not_match(secured):
    site, identity = secured()
    before, member = state(site), site.cluster.first
    site.write()
    (pki(member) / "peer.pem").write_bytes(b"")
    site.fails("nothing-to-recover", "recover", *identity, *site.yes)
    site.cut()
    shutil.copy(site.cluster.root / "ca/admin-m1-key.pem", pki(member) / "peer-key.pem")  # as after a renewal
    damaged = state(site)
    assert "--identity" in site.fails("certificate-invalid", "recover", *site.yes)
    site.json("plan", "--save", site.cluster.root / "plan.json", *identity)
    report = site.json("recover", "--plan", site.cluster.root / "plan.json", *identity, *site.yes)
    assert (report["verdict"], site.served()) == ("start as is", site.keys)
    assert before.items() < state(site).items()
    aside = pki(member) / f"peer-key.pem.requorum-{report['run']}"
    assert state(site)[aside] == damaged[pki(member) / "peer-key.pem"]
    site.json("cleanup", report["run"], *site.yes)
    assert state(site) == before


def test_an_unsigned_backup_supplies_no_keys(secured, tmp_path):
    site, identity = secured()
    (backup,) = (tmp_path / "store").glob("*/*Z-*")
    signer = new_signer(tmp_path / "signing")
    site.configure(stores=[tmp_path / "store"], **signer)
    site.wipe()
    erase(site)
    preview = ("restore", backup.name, "--dry-run", *identity, *site.hosts)
    assert "gets 4 files" not in site.requorum(*preview, code=4).out
    site.requorum("backup", "sign", backup.name, *site.hosts, code=0)
    assert "gets 4 files" in site.requorum(*preview, code=0).out


@pytest.mark.slow
def test_two_cas_are_never_mixed(secured):
    site, identity = secured(2)
    before = state(site)
    site.wipe()
    issue(site)
    assert (
        site.json("restore", "latest", "--dry-run", "--replace-keys", *identity)["key_files"] == []
    )  # etcd's CA works
    shutil.rmtree(pki(site.cluster.first))
    mixed = state(site)
    assert "--replace-keys" in site.fails("certificate-invalid", "restore", "latest", *identity, *site.yes)
    report = site.json("restore", "latest", "--replace-keys", *identity, *site.yes)
    assert before.items() < state(site).items()
    assert site.served() == site.keys
    renewed = pki(site.cluster.members[1]) / "ca-key.pem"
    renewed.write_text("written after the run")
    site.json("rollback", report["run"], *site.yes)
    kept = renewed.with_name(f"ca-key.pem.requorum-{report['run']}-rolled-back")
    assert kept.read_text() == "written after the run"
    kept.unlink()
    assert state(site) == mixed


def test_a_new_address_names_the_certificate_to_reissue(secured):
    site, identity = secured()
    site.wipe()
    erase(site)
    member = site.cluster.first
    site.cluster.replace_in_config(member, "https://127.0.0.1", "https://127.0.0.2")
    error = site.fails("certificate-invalid", "restore", "latest", *identity, *site.yes)
    assert f"{pki(member)}/peer.pem must be reissued, because the backup's is not valid for 127.0.0.2" in error
    assert state(site) == {}


@pytest.mark.slow
def test_each_members_files_come_from_the_last_backup_that_has_them(secured):
    site, identity = secured(2)
    before, first = state(site), site.json("backup", "show", "latest")["backup"]["id"]
    for _ in range(2):
        site.back_up("--hosts=m1")
    assert "some or all files of m2" in site.requorum("backup", "show", "latest", *site.hosts, code=0).out
    got = site.requorum("backup", "get", "latest", site.cluster.root / "got", *identity, *site.hosts, code=0)
    assert f"files of m2; run `requorum backup get {first} " in got.err
    site.json("backup", "prune", "--keep-last=1")
    assert [backup["id"] for backup in site.json("backup", "list")["backups"]][1:] == [first]
    site.wipe()
    erase(site)
    report = site.json("restore", "latest", *identity, *site.yes)
    assert (state(site), site.served()) == (before, site.keys)
    assert "key-file-unusable" not in warning_codes(report)


@pytest.mark.slow
@pytest.mark.parametrize("with_owners", [True, False], ids=["forged", "earlier-release"])
def test_only_the_hosts_own_paths_are_written(secured, tmp_path, with_owners):
    site, identity = secured()
    member, outside = site.cluster.first, tmp_path / "authorized_keys.pem"
    site.json("backup", "get", "latest", tmp_path / "got", *identity)
    owner = Owner(uid=0, gid=0, mode=0o4777) if with_owners else None
    entries = {f"m1{path}": Saved(path.read_bytes(), owner) for path in pki(member).iterdir()}
    entries |= {f"m1{outside}": Saved(b"x", owner)} | ({"m1/etc": Saved(None, owner)} if owner else {})
    (copy,) = stored.catalog.load_all(stored.catalog.list_entries(stored.directory_store(tmp_path / "store"), "prod"))
    draft = replace(copy.manifest, hosts=(BackupHost(name="m1", member="m1"),) if with_owners else None)
    shutil.rmtree(tmp_path / "store/prod")
    with spool.open_spool(tmp_path) as directory:
        snapshot, archives = [(tmp_path / "got/snapshot.db").read_bytes()], {"secrets": [host_archive.write(entries)]}
        publish.publish(snapshot, draft, [copy.entry.store], directory, archives=archives)
    site.wipe()
    erase(site)
    report = site.json("restore", "latest", *identity, *site.yes)
    assert ("key-access-restricted" in warning_codes(report)) == with_owners
    modes = {path.name: path.stat().st_mode & 0o7777 for path in pki(member).iterdir()}
    assert (modes["peer.pem"], modes["peer-key.pem"]) == (0o644, 0o600)
    assert not outside.exists()


def test_damaged_archives_are_rejected_or_read():
    raw = host_archive.write(
        {"a/b": Saved(b"x" * 700, Owner(user="é" * 40, uid=1 << 30, gid=0, mode=0o640)), "a": Saved(None)}
    )
    assert host_archive.read(io.BytesIO(raw))["a/b"].owner.uid == 1 << 30
    outcomes = set()
    for at in range(0, 5 * tarfile.BLOCKSIZE, 3):
        try:
            outcomes.add(len(host_archive.read(io.BytesIO(raw[:at] + b"-" + raw[at + 1 :]))))
        except ValueError:
            outcomes.add(None)
    assert {2, None} <= outcomes


def killed(site, number, when, *words):
    """Run a command until its call ``number``. Return whether it was killed, and the calls that it made."""
    log = site.cluster.root / "calls"
    argv = killer.argv(log, number, when, "kill", *words, *site.hosts, "-o", "json")
    child = forked.run(argv, cwd=site.cluster.root, env=site.requorum.env)
    assert child.returncode in (0, 3, -signal.SIGKILL), child.stderr
    return child.returncode == -signal.SIGKILL, log.read_text().splitlines()


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("stride", [13, 1])
def test_a_kill_at_any_call_loses_no_file(secured, stride):
    """The host lacks one file and has a wrong one. Each run is killed, and then resumed or rolled back."""
    site, identity = secured()
    before, directory = state(site), pki(site.cluster.first)
    site.wipe()
    (directory / "peer.pem").unlink()
    shutil.copy(site.cluster.root / "ca/admin-m1-key.pem", directory / "peer-key.pem")
    damaged, yes = state(site), site.yes
    restore = ("restore", "latest", *identity, *yes)

    def newest_run():
        return max((site.requorum.state / "runs").iterdir(), key=lambda path: (path / "plan.json").stat().st_mtime).name

    def points(calls):
        numbers = [number for number, call in enumerate(calls, 1) if str(directory) in call]
        assert len(numbers) >= 3
        return [(number, when) for number in numbers for when in ("before", "after")][stride // 2 :: stride]

    calls = killed(site, 0, "before", *restore)[1]
    undo_calls = killed(site, 0, "before", "rollback", newest_run(), *site.yes)[1]
    for turn, point in enumerate(points(calls)):
        assert killed(site, *point, *restore)[0]
        assert damaged[directory / "peer-key.pem"] in state(site).values()
        if turn % 2 == 0:
            site.json("resume", newest_run(), *identity, *yes)
            assert before.items() < state(site).items()
        site.json("rollback", newest_run(), *site.yes)
        assert state(site) == damaged
    for point in points(undo_calls):
        run, confirm = json.loads(site.requorum(*restore, *site.hosts, "-o", "json", code=(0, 3)).out)["run"], site.yes
        if killed(site, *point, "rollback", run, *confirm)[0]:
            site.json("rollback", run, *site.yes)
        assert state(site) == damaged


@pytest.mark.slow
def test_an_older_copy_of_a_hosts_files_does_not_bring_back_an_older_ca(secured):
    site, identity = secured(2)
    first, second = site.cluster.members
    site.cluster.replace_in_config(
        second, f"{pki(second)}/ca.pem", f"{pki(first)}/ca.pem"
    )  # one path, as on real hosts
    site.back_up()
    site.cut()
    issue(site)
    site.cluster.start()
    site.back_up("--hosts=m1")
    rotated = state(site)
    assert site.json("restore", "latest", "--dry-run", "--replace-keys", *identity)["key_files"] == []
    site.wipe()
    shutil.rmtree(pki(first))
    plan = site.json("restore", "latest", "--dry-run", *identity)
    assert len({file["sha256"] for file in plan["key_files"] if file["path"].endswith("/ca.pem")}) == 1
    site.json("restore", "latest", *identity, *site.yes)
    assert rotated.items() <= state(site).items()
    assert site.served() == site.keys


def test_a_file_that_appears_after_planning_is_left_alone(secured):
    site, identity = secured()
    site.cut()
    directory, plan = pki(site.cluster.first), site.cluster.root / "plan.json"
    (directory / "ca.pem").rename(directory / "moved")
    (directory / "ca-key.pem").unlink()
    site.json("plan", "--save", plan, *identity)
    (directory / "moved").rename(directory / "ca.pem")
    (directory / "ca-key.pem").write_text("another key")
    before = state(site)
    assert "another file" in site.requorum("recover", "--plan", plan, *identity, *site.yes, *site.hosts, code=7).err
    site.json("rollback", json.loads(plan.read_text())["run"], *site.yes)
    assert state(site) == before
    (directory / "ca-key.pem").unlink()
    (directory / "ca.pem").rename(directory / "moved")
    site.json("plan", "--save", plan.with_name("second.json"), *identity)
    (directory / "moved").rename(directory / "ca.pem")
    before = state(site)
    run = site.json("recover", "--plan", plan.with_name("second.json"), *identity, *site.yes)["run"]
    site.json("rollback", run, *site.yes)
    assert state(site) == before


def test_a_member_without_certificates_is_not_replaced(secured):
    site, identity = secured(3)
    member = site.cluster.members[2]
    processes.stop_holders([member.data_dir])
    shutil.rmtree(pki(member))
    assert "backup get" in site.fails("certificate-invalid", "member", "replace", member.name, *identity, *site.yes)


@pytest.mark.slow
def test_the_key_of_a_replaced_ca_is_reported(secured):
    site, identity = secured()
    directory = pki(site.cluster.first)
    (directory / "ca-key.pem").unlink()
    site.back_up()
    site.wipe()
    issue(site)
    (directory / "peer.pem").unlink()
    plan = site.json("restore", "latest", "--dry-run", "--replace-keys", *identity)
    assert any("ca-key.pem is the key of a CA that is replaced" in text for text in plan["warnings"])


@pytest.mark.slow
@pytest.mark.parametrize("source", ["file", "revision"])
def test_a_restore_that_names_no_stored_backup_gets_the_keys_too(secured, tmp_path, source):
    site, identity = secured()
    before = state(site)
    revision = site.json("backup", "get", "latest", tmp_path / "got", *identity)["manifest"]["revision"]
    site.cut() if source == "revision" else site.wipe()
    erase(site)
    words = [tmp_path / "got/snapshot.db"] if source == "file" else ["--at", revision, "--replace-keys"]
    report = site.json("restore", *words, *identity, *site.yes)
    assert (state(site), site.served(), len(report["keys_put_back"])) == (before, site.keys, 4)


@pytest.mark.slow
def test_expired_certificates_come_from_a_newer_backup(secured):
    site, identity = secured()
    directory, valid = pki(site.cluster.first), state(site)
    ca = x509.load_pem_x509_certificate((directory / "ca.pem").read_bytes())
    peer = x509.load_pem_x509_certificate((directory / "peer.pem").read_bytes())
    start = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
    builder = x509.CertificateBuilder(ca.subject, peer.subject, peer.public_key(), 7, start, start.replace(month=2))
    expired = builder.sign(load_pem_private_key((directory / "ca-key.pem").read_bytes(), None), SHA256())
    (directory / "peer.pem").write_bytes(expired.public_bytes(Encoding.PEM))
    old, keys = site.back_up()
    (directory / "peer.pem").write_bytes(valid[directory / "peer.pem"][0])
    site.back_up()
    site.wipe()
    erase(site)
    site.json("restore", old, *identity, *site.yes)
    assert (state(site), site.served()) == (valid, keys)


@pytest.mark.slow
def test_a_backup_that_is_not_encrypted_as_the_inventory_asks_is_reported(sites, tmp_path):
    site, store, code = sites(), tmp_path / "store", "backup-encryption-differs"
    (old, identity), (new, _) = (recovery_site.new_key(tmp_path / name) for name in ("old", "new"))
    site.configure(stores=[store])
    plain, _ = site.back_up()
    site.back_up(*old)
    site.wipe()
    site.configure(stores=[store], recipients=old[1:])
    assert code not in warning_codes(site.json("restore", "latest", "--dry-run", *identity))
    manifest = store / plain / "manifest.json"
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"recipients": old[1:]}))
    assert code in warning_codes(site.json("restore", plain, "--dry-run", *identity))
    site.configure(stores=[store], recipients=new[1:])
    assert code in warning_codes(site.json("backup", "verify", "latest"))
    assert code in warning_codes(site.json("recover", *identity, *site.yes, code=3))
