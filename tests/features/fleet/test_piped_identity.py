"""Workers get an identity that only the fleet command can read."""

import os
import subprocess
import sys

import pytest

from tests.features.backups import recovery_site
from tests.features.fleet.test_agreement import fleet_of
from tests.limits import scaled_timeout

pytestmark = pytest.mark.etcd
sites = recovery_site.sites


def test_a_recovery_takes_its_identity_from_a_pipe(sites, tmp_path):
    site = sites()
    (_, recipient), _ = recovery_site.new_key(tmp_path / "key")
    site.configure(stores=[tmp_path / "store"], recipients=[recipient])
    keys = site.write()
    site.json("backup", "create")
    site.wipe()
    fleet_of(site, tmp_path, prod=site.cluster.inventory)
    for words in (["recover", "prod", "--dry-run"], ["approve", "prod", "--yes", "--confirm=prod"]):
        subprocess.run(
            [sys.executable, "-m", "requorum", "fleet", *words, "-f", tmp_path / "fleet.yaml", "--identity=/dev/stdin"],
            input=(tmp_path / "key").read_bytes(),
            env={**os.environ, "REQUORUM_STATE_DIR": str(tmp_path / "fleet-state")},
            timeout=scaled_timeout(120),
            check=False,
        )
    assert site.served() == keys
