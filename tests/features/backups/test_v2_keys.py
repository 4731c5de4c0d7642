"""A backup says that it lacks the keys of the v2 API."""

import json
import urllib.request

from requorum.etcd import datadir
from requorum.features.backups.commands import members, v2_keys
from requorum.operations import hosts
from tests.features.backups.creating import finish, running, warning_codes


def test_v2_keys_are_a_warning_until_they_are_accepted(tmp_path, etcd_dir):
    with running(tmp_path, etcd_dir, 1, "enable-v2: true\nsnapshot-count: 5\n") as live:
        live.create("--no-verify")
        for number in range(9):
            url = f"{live.members[0].client_url}/v2/keys/service/{number}"
            urllib.request.urlopen(urllib.request.Request(url, b"value=x", method="PUT")).close()
        assert warning_codes(live.create("--no-verify", code=3)) == {"backup-lacks-v2-keys"}
        findings = json.loads(finish(live.start(command=("check",)), 1, 3)[0])["findings"]
        assert [it["level"] for it in findings if it["code"] == "v2-keys"] == ["warning"]

        inventory = tmp_path / "requorum.yaml"
        with hosts.open_cluster(hosts.HostSelection(inventory_path=inventory)) as access:
            client = members.find(access).sources[0].client
            layout = datadir.layout_of(client.config.data_dir, client.config.wal_dir)
            assert v2_keys._read_copy(client.host, layout).count == v2_keys._ask(client.host, client.config).count == 9

        inventory.write_text(inventory.read_text() + "accepted: {v2-keys: {date: 2026-01-01, reason: unused}}\n")
        assert "backup-lacks-v2-keys" in [note["code"] for note in live.create("--no-verify")["notes"]]
