"""A shutdown uploads its snapshot over ssh before it powers the hosts off."""

import pytest

from tests.features.backups import stored

from .test_backup_schedule import configure
from .test_shutdown import WARNED, run_confirmed

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1800)]


@pytest.mark.parametrize(
    "options",
    [{"no_python": ("node1",)}, pytest.param({"kubeadm": True}, marks=pytest.mark.kubeadm)],
    ids=["no-python", "pod"],
)
def test_snapshot_is_stored_before_the_power_goes_off(up, options):
    world = up(hosts=1, **options)
    if "no_python" in options:  # an empty db beside an API server would be taken for lost data
        world.lab.etcdctl("put", "kept", "1")
    store = stored.directory_store(world.folder / "store")
    urls = [store.url, "node1:/var/backups/etcd"]
    configure(world, name="demo", stores=urls)
    report = run_confirmed(world, world.yes, "shutdown", "--poweroff", "--hold", codes=(WARNED,))
    assert [reason["code"] for reason in report["warning_reasons"]] == ["backup-unencrypted"], report["warnings"]
    assert (report["backup"]["stores"], report["off"]) == (urls, ["node1"])
    (backup,) = stored.loaded(store)
    assert backup.verified
    assert bool(backup.manifest.kubernetes_uid) == ("kubeadm" in options)
