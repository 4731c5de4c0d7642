"""The comparison of the hosts' keys with a stored backup's. The hosts are directories on this machine."""

import hashlib
import shutil
from dataclasses import replace

import pytest

from lab import certificates
from requorum.backups import host_archive, publish
from requorum.backups.host_archive import Saved
from requorum.backups.manifest import BackupHost
from requorum.datafiles.files import DataFiles
from requorum.errors import UsageError
from requorum.evidence.host import HostEvidence
from requorum.evidence.store_search import StoreSearch
from requorum.hosts.connection import Connections
from requorum.hosts.ssh.address import HERE, Address
from requorum.inventory.backups import StoreSettings
from requorum.operations.support import saved_keys
from tests.backup import stored
from tests.backup.recovery_site import new_key

from .evidence import IDLE, sound, survey, url

DISCONNECTED = Address(host="127.0.0.1", ssh_args=("-F", "/dev/null", "-o", "ProxyCommand=false"))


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

    def back_up(self, *, secrets=True):
        entries = {f"{path.parent.name}{path}": Saved(path.read_bytes()) for path in self.root.glob("host*/*")}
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
