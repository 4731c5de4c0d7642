"""A serving member with a bad page is reported, and no command crashes it."""

import json
import subprocess
import threading

import pytest

from requorum.etcd.mvcc.live_db import find_bad_page
from tests.features.backups.creating import finish, running, warning_codes


def report(live, *command, code):
    return json.loads(finish(live.start(command=command), code)[0])


@pytest.mark.slow
def test_the_other_members_are_backed_up(tmp_path, etcd_dir):
    with running(tmp_path, etcd_dir, 3) as live:
        live.spoil(0)
        verdict = report(live, "survey", code=0)["verdict"]
        assert verdict["rule_code"] == "live-db-damaged"
        assert verdict["outliers"] == ["m1"]
        assert report(live, "check", code=1)["state"] == "critical"
        assert "m1 will crash" in finish(live.start("--yes", command=["maintain"]), 4)[1]
        assert live.create("--member=m1", code=4)["error"]["code"] == "member-db-damaged"
        backup = live.create("--no-verify", "--member=m2", code=3)
        assert backup["agreeing"] == ["m2", "m3"]
        assert "member-db-damaged" in warning_codes(backup)
        assert live.processes[0].poll() is None

        with pytest.raises(subprocess.CalledProcessError):
            live.ctl("endpoint", "hashkv", "--command-timeout=3s")
        assert live.processes[0].wait() != 0


@pytest.mark.slow
def test_a_sole_member_with_a_bad_element_keeps_serving(tmp_path, etcd_dir):
    with running(tmp_path, etcd_dir, 1) as live:
        live.spoil(0, 20, b"\xff\xff\xff\x3f")
        assert report(live, "check", code=1)["state"] == "critical"
        assert live.create(code=4)["error"]["code"] == "member-db-damaged"
        assert "m1 will crash" in finish(live.start("--yes", command=["recover"]), 4)[1]
        assert live.processes[0].poll() is None


def test_a_forced_shutdown_does_not_hash_a_bad_page(tmp_path, etcd_dir):
    with running(tmp_path, etcd_dir, 1) as live:
        live.spoil(0)
        name = report(live, "survey", code=0)["verdict"]["cluster"]
        stopped = report(live, "shutdown", "--force", "--yes", "--confirm", name, code=3)
        assert any("would crash m1" in warning for warning in stopped["warnings"])


@pytest.mark.slow
def test_pages_that_a_busy_member_reuses_are_not_bad(tmp_path, etcd_dir):
    with running(tmp_path, etcd_dir, 1, "backend-batch-limit: 1\n") as live:

        def write():
            for number in range(1, 61):
                done = json.loads(live.ctl("put", f"/busy/{number % 7}", "x" * 997 * (number % 23 + 1)))
                if number % 10 == 0:
                    live.ctl("compact", str(done["header"]["revision"]))

        writer = threading.Thread(target=write)
        writer.start()
        found = set()
        while writer.is_alive():
            found.add(find_bad_page(str(live.db(0))))
        assert found == {""}
        assert live.status()["header"]["revision"] == 62
