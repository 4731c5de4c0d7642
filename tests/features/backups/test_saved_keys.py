"""The comparison of the hosts' keys with a stored backup's. The hosts are directories on this machine."""

import hashlib
import shutil
from dataclasses import replace

import pytest

from lab.machines import certificates
from lab.programs import run
from requorum.base.errors import Refused, UsageError
from requorum.deployments import key_paths
from requorum.deployments.controlplane.programs import API_SERVER, Launch
from requorum.features.backups import host_archive, publish
from requorum.features.backups.for_runs import saved_keys
from requorum.features.backups.host_archive import Saved
from requorum.hosts.connection import Connections, LocalConnection
from requorum.hosts.ssh.address import HERE, Address
from requorum.hosts.system.ownership import Owner
from requorum.inventory.backups import StoreSettings
from requorum.operations.support import key_owners
from requorum.plans import key_files
from requorum.reports.backup_manifest import BackupHost
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence.host import HostEvidence
from requorum.survey.evidence.key_files import HostKeys
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.member import key_facts
from tests.features.backups import stored
from tests.features.backups.recovery_site import new_key
from tests.helpers.evidence import IDLE, sound, survey, url

DISCONNECTED = Address(host="127.0.0.1", ssh_args=("-F", "/dev/null", "-o", "Port=invalid"))
"""ssh fails at once with this address. A dropped connection would be retried."""


class Site:
    """Two hosts whose members use the certificates in ``pki``, and a store."""

    def __init__(self, root, pki):
        self.root, self.addresses, self.members = root, {"host1": HERE, "host2": HERE}, []
        self.recipient = new_key(root / "key")[0][1]
        for member in (sound(1), sound(2)):
            directory = shutil.copytree(pki, root / member.host)
            ca, cert, key = (str(directory / name) for name in ("ca.pem", "member-m.pem", "member-m-key.pem"))
            config = replace(member.config, certificates=(ca, cert), server_certificate=cert, private_keys=(key,))
            self.members.append(replace(member, config=config))

    def back_up(self, *, secrets=True, owner=None):
        entries = {f"{path.parent.name}{path}": Saved(path.read_bytes(), owner) for path in self.root.glob("host*/*")}
        if owner:
            entries[f"host1{self.root}/host1"] = Saved(None, replace(owner, mode=owner.mode | 0o100))
        hosts = tuple(BackupHost(name=member.host, member=member.name) for member in self.members)
        draft = stored.manifest(1, url=url(1), recipients=(self.recipient,), hosts=hosts)
        snapshot = [stored.DATA + hashlib.sha256(stored.DATA).digest()]
        archives = {"secrets": [host_archive.write(entries)]} if secrets else {}
        store = stored.directory_store(self.root / "store")
        assert publish.publish(snapshot, draft, [store], self.root, archives=archives).errors == (None,)
        return f"demo/{draft.id}"

    def find(self, **options):
        hosts = tuple(HostEvidence(name=name, roles=("etcd",)) for name in self.addresses)
        search = StoreSearch(name="demo", stores=(StoreSettings(url=str(self.root / "store")),))
        with Connections(self.addresses) as connections:
            files = DataFiles([self.root / "key"]).attach(connections)
            return saved_keys.find(files, replace(survey(*self.members), hosts=hosts), search, (), **options)


@pytest.fixture(scope="module")
def pki(tmp_path_factory):
    root = tmp_path_factory.mktemp("pki")
    certificates.generate(root / "ours", {"m": []})
    certificates.generate(root / "other", {})
    return root


@pytest.fixture
def site(tmp_path, pki):
    return Site(tmp_path, pki / "ours")


def not_compared(repairs):
    assert not repairs.files
    return {it.subject for it in repairs.problems if it.code == "keys-not-compared"}


def test_unread_host_is_reported_however_the_comparison_ends(site):
    backup = site.back_up()
    site.addresses["host1"] = DISCONNECTED
    assert not_compared(site.find()) == {"host1"}
    new_key(site.root / "key")
    assert not_compared(site.find(restoring=True, restored=backup)) == {"host1", "the hosts"}
    (site.root / "host2/ca.pem").unlink()
    site.members[1] = replace(site.members[1], process=replace(IDLE, pids=(1,)))
    assert not_compared(site.find()) == {"host1", "host2"}


def test_without_saved_keys_an_unread_host_matters_only_to_replace_keys(site):
    site.back_up(secrets=False)
    site.addresses["host1"] = DISCONNECTED
    assert not site.find().problems
    with pytest.raises(UsageError) as raised:
        site.find(replace_roots=True)
    assert "host1" in raised.value.hint


def written(site, repairs):
    return {file.path.removeprefix(f"{site.root}/") for file in repairs.files}


@pytest.mark.parametrize("first", ["ca", "certificate", "bad block"])
def test_a_lost_bundle_cannot_add_a_ca(site, pki, first):
    """The survivor's copy in the backup is genuine."""
    bundle = site.root / "host1/ca.pem"
    start = {
        "ca": "",
        "certificate": (pki / "ours/member-m.pem").read_text(),
        "bad block": "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
    }
    bundle.write_text(start[first] + bundle.read_text() + (pki / "other/ca.pem").read_text())
    site.back_up()
    bundle.unlink()
    with pytest.raises(Refused, match=r"ca\.pem on host2 differs"):
        site.find()


def test_a_retired_ca_comes_back_only_on_request(site, pki):
    ours, other = ((pki / name / "ca.pem").read_text() for name in ("ours", "other"))
    first, second = (site.root / name / "ca.pem" for name in site.addresses)
    for bundle in (first, second):
        bundle.write_text(ours + other)
    site.back_up()
    second.write_text(ours)
    (site.root / "host1/member-m.pem").unlink()
    assert written(site, site.find()) == {"host1/member-m.pem"}
    first.unlink()
    repairs = site.find(restoring=True, replace_roots=True)
    assert (written(site, repairs), repairs.problems) == ({"host1/member-m.pem", "host1/ca.pem", "host2/ca.pem"}, ())
    assert [len(file.ca_fingerprints) for file in repairs.files] == [2, 0, 2]
    second.write_text(f"{other}# reordered\n{ours}")
    assert written(site, site.find()) == {"host1/member-m.pem", "host1/ca.pem"}


def test_a_bundle_from_before_a_new_ca_comes_back_with_a_warning(site, pki):
    site.back_up()
    (site.root / "host1/ca.pem").unlink()
    (site.root / "host2/ca.pem").write_text("".join(path.read_text() for path in sorted(pki.glob("*/ca.pem"))))
    repairs = site.find()
    assert (written(site, repairs), [it.key for it in repairs.problems]) == (
        {"host1/ca.pem"},
        [("keys-differ", "host1")],
    )


def test_a_lost_bundle_cannot_add_a_service_account_key(pki):
    ours, other = (
        run(["openssl", "pkey", "-pubout", "-in", path]).stdout.encode() for path in pki.glob("*/ca-key.pem")
    )
    launch = Launch(argv=(API_SERVER, "--service-account-key-file=/sa.pub"))
    paths = key_paths.of_control_plane(LocalConnection(), [(API_SERVER, launch)], "")
    survivor = HostKeys(host="a", clock=0, paths=paths, present=key_facts.parse_all({"/sa.pub": ours}))
    for saved, expected in ((ours, ["/sa.pub"]), (ours + b"\n" + other, [])):
        bare = replace(survivor, host="b", present={}, saved=key_facts.parse_all({"/sa.pub": saved}))
        choice = key_files.choose([survivor, bare], restoring=False, replace_roots=False)
        assert (choice.paths["b"], bool(choice.warnings)) == (expected, not expected)


@pytest.mark.parametrize(
    ("user", "group", "mode", "expected"),
    [
        ("root", "root", 0o600, 0o600),
        ("etcd", "root", 0o700, 0o700),
        ("kube", "kube-cert", 0o750, 0o750),
        ("root", "ssl-cert", 0o710, 0o710),
        ("service", "nogroup", 0o400, 0o400),
        ("root", "service", 0o660, 0o640),
        ("root", "users", 0o640, None),
        ("nobody", "root", 0o600, None),
        ("root", "root", 0o602, None),
    ],
)
def test_acceptable_owners(user, group, mode, expected):
    saved = Owner(user=user, uid=4321, group=group, gid=4321, mode=mode)
    owner = key_owners.restrict(saved, [key_owners.account("service")])
    assert (owner and (owner.user, owner.uid, owner.group, owner.mode)) == (expected and (user, -1, group, expected))


@pytest.mark.parametrize(
    ("uid", "modes", "code"),
    [(54321, (0o755, 0o600), "key-access-restricted"), (0, (0o744, 0o644), "key-world-readable")],
)
def test_access_for_other_accounts_is_reported(site, uid, modes, code):
    site.back_up(owner=Owner(uid=uid, gid=0, mode=0o644))
    shutil.rmtree(site.root / "host1")
    repairs = site.find()
    owners = {file.path.rpartition("/")[2]: file.owner for file in repairs.files}
    assert (owners["host1"].mode, owners["ca-key.pem"].mode) == modes
    assert all(owner.uid <= 0 for owner in owners.values())
    assert [it.code for it in repairs.problems] == [code]
