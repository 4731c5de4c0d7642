"""The synthetic db that the benchmarks use is valid for both etcdutl and requorum."""

import json
import subprocess
from pathlib import Path

import pytest

from lab.datasets import largedb
from requorum.etcd.mvcc import verify


@pytest.mark.parametrize("keys", [1, 2, 501])
def test_synthetic_db_is_sound_and_matches_etcdutl(etcd_dir: Path, tmp_path: Path, keys: int) -> None:
    path = tmp_path / "large.db"
    largedb.write(path, keys)
    scan = verify.verify_db(str(path))
    assert (scan.sound, scan.live_keys, scan.revision) == (True, keys, keys + 1)
    argv: list[str | Path] = [etcd_dir / "etcdutl", "snapshot", "status", path, "-w", "json"]
    result = subprocess.run(argv, capture_output=True, check=True, timeout=60)
    assert json.loads(result.stdout)["hash"] == scan.hash
