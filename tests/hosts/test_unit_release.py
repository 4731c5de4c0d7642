"""Lifting the fence of a systemd unit, and the settings that apply to its next start only."""

import pytest

from requorum.hosts.system import systemd
from tests.helpers.stand_in_host import StandInHost

NO_CHECK = "ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=false\n"


@pytest.mark.parametrize(
    ("settings", "expected"), [("", []), ("ETCD_NAME=m1\n", ["ETCD_NAME=m1\n"])], ids=["none", "own"]
)
def test_release_discards_the_settings_of_an_abandoned_run(tmp_path, settings, expected):
    host = StandInHost(tmp_path / "host")
    host.report_unit(ActiveState="inactive")

    def active_settings():
        return [path.read_text() for path in (host.root / "run").glob("*.env")]

    host.shell.call(systemd.release, ["etcd.service"], NO_CHECK)
    assert active_settings() == [NO_CHECK]
    host.shell.call(systemd.release, ["etcd.service"], settings)
    assert active_settings() == expected
