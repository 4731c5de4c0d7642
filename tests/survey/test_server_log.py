"""Reading indexes and revisions from etcd's server log, and their effect on the verdict."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from requorum.survey.evidence.leftovers import Leftovers, ServerLogMarks
from requorum.survey.readers import server_log
from requorum.verdict.decide import decide
from tests.helpers import evidence

RAFT = (
    "newRaft 8e9e05c52164694d [peers: [8e9e05c52164694d], term: 2, commit: {}, applied: 51, lastindex: 70, lastterm: 2]"
)


def as_json(message: str, **fields: object) -> str:
    """Return a log line in the JSON format of etcd 3.5 and later."""
    return json.dumps({"level": "info", "ts": "2026-01-01T00:00:00Z", "msg": message, **fields})


JSON_LINES = [
    as_json(RAFT.format(900)),
    as_json("saved snapshot", **{"snapshot-index": 5000}),
    as_json("restarting local member", **{"commit-index": 65}),
    as_json(RAFT.format(65)),
    as_json("triggering snapshot", **{"local-member-applied-index": 102, "local-member-snapshot-index": 51}),
    as_json("saved snapshot to disk", **{"snapshot-index": 101}),
    as_json("finished scheduled compaction", **{"compact-revision": 40}),
    as_json(
        "apply request took too long", request='put:<key:"saved snapshot at index 999" >', **{"snapshot-index": 999}
    ),
]
TEXT_LINES = [
    f"raft2026/11/28 22:14:24 INFO: {RAFT.format(900)}",
    "2026-11-28 22:14:24.656144 I | etcdserver: saved snapshot at index 5000",
    "2026-11-28 22:14:31.833281 I | etcdserver: restarting member 8e9 in cluster cdf at commit index 65",
    f"raft2026/11/28 22:14:31 INFO: {RAFT.format(65)}",
    "2026-11-28 22:14:36.159854 I | etcdserver: start to snapshot (applied: 102, lastsnap: 51)",
    "2026-11-28 22:14:36.171208 I | etcdserver: saved snapshot at index 101",
    "2026-11-28 22:14:30.557908 I | mvcc: finished scheduled compaction at 40 (took 24.454s)",
    'W | etcdserver: request "put:<key:\\"I | etcdserver: saved snapshot at index 999\\">" took too long (2s)',
]


@pytest.mark.parametrize("lines", [JSON_LINES, TEXT_LINES], ids=["3.5 and later", "3.4"])
def test_only_lines_since_the_last_start_count(lines: list[str], tmp_path: Path) -> None:
    """Earlier lines may belong to another incarnation. Client data quoted in a line is ignored."""
    path = tmp_path / "etcd.log"
    path.write_text("\n".join([*lines, "{", "not a line of etcd's"]))
    assert server_log.read(("file", str(path))) == ServerLogMarks(
        member_id=0x8E9E05C52164694D, index=102, revision=40, where=str(path)
    )
    assert server_log.parse(lines[4:], "x") == ServerLogMarks(), "these lines include no start"
    assert server_log.read(("file", str(tmp_path / "gone"))) == ServerLogMarks()
    assert server_log.read(()) == ServerLogMarks()


def test_server_log_ahead_of_the_disks_reveals_a_rollback() -> None:
    """All WALs are intact and agree, so the server log is the only evidence."""
    members = [evidence.sound(number) for number in (1, 2, 3)]

    def verdict(index: int, revision: int, member: int = 1) -> str:
        marks = ServerLogMarks(member_id=member, index=index, revision=revision, where="the journal of etcd.service")
        leftovers = Leftovers(written=marks)
        decided = decide(evidence.survey(replace(members[0], around=leftovers), *members[1:]))
        dangers = [finding.code for finding in decided.findings if finding.level == "danger"]
        assert bool(dangers) == (decided.kind == "rebuild")
        assert all(bool(source.loss.unproven) == bool(dangers) for source in decided.sources)
        return " ".join([decided.kind, *dangers])

    assert verdict(100, 100) == "start as is"
    assert verdict(101, 0) == "rebuild commit-ahead"
    assert verdict(0, 150) == "rebuild revision-ahead"
    assert verdict(101, 150, member=7) == "start as is", "logged by a recovery that was rolled back"


def test_unreadable_server_log_is_reported_but_a_missing_one_is_not(tmp_path: Path) -> None:
    assert server_log.read(("file", str(tmp_path / "none.log"))) == ServerLogMarks()
    marks = server_log.read(("file", str(tmp_path)))
    assert marks.unread == f"{tmp_path} cannot be read: not a regular file"
    member = replace(evidence.sound(1), around=Leftovers(written=marks))
    (finding,) = [
        finding for finding in decide(evidence.survey(member)).findings if finding.code == "server-log-not-read"
    ]
    assert (finding.level, finding.subject) == ("info", "m1")
