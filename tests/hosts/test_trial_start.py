"""etcd starts with the settings of a trial, and exits on a value that it checks only late in its start."""

from pathlib import Path

import pytest

from requorum.hosts.system import trial_start

pytestmark = pytest.mark.etcd
ANY_PORT, PEER = "http://127.0.0.1:0", "http://127.0.0.1:2380"


@pytest.mark.parametrize(("retention", "is_rejected"), [("1h", False), ("1day", True)])
def test_only_a_bad_value_is_an_error(etcd_dir, tmp_path, retention, is_rejected):
    flags = dict.fromkeys(("listen-client-urls", "advertise-client-urls", "listen-peer-urls"), ANY_PORT)
    flags |= {"name": "trial", "initial-cluster": f"trial={PEER}", "initial-advertise-peer-urls": PEER}
    argv = [str(Path(etcd_dir, "etcd")), f"--data-dir={tmp_path}/data", *(f"--{key}={it}" for key, it in flags.items())]
    error = trial_start.try_settings(argv, {"ETCD_AUTO_COMPACTION_RETENTION": retention}, tmp_path / "data")
    assert ("1day" in error, bool(error)) == (is_rejected, is_rejected)
    assert not (tmp_path / "data").exists()
