"""Let a new member join a cluster although its ``initial-cluster`` settings cannot be changed.

etcd uses those settings only to ask a peer for its member and cluster IDs, which it then writes to an empty WAL. A
member that already has that WAL ignores them. It learns the leader's URL from the leader's first request (rafthttp's
X-PeerURLs header), and the membership from the leader's entries or snapshot.
"""

import io
from pathlib import Path

from requorum.etcd.messages import HardState, SnapshotRecord
from requorum.etcd.wal import writing
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, ownership


def write(host: Connection, data_dir: Path, wal_dir: Path, user: str, *, member_id: int, cluster_id: int) -> None:
    """Give a stopped learner its first WAL, owned by ``user``. An existing WAL is never replaced."""
    if not any(name.endswith(".wal") for name in host.call(files.list_dir, wal_dir)):
        segment = io.BytesIO()
        writing.write_segment(
            segment,
            member_id=member_id,
            cluster_id=cluster_id,
            marks=[SnapshotRecord(0, 0, None)],
            entries=(),
            state=HardState(0, 0, 0),
        )
        for directory in (data_dir, data_dir / "member", data_dir / "member/snap", wal_dir):
            host.call(files.make_dir, directory)
        host.call(files.write_durably, wal_dir / writing.FIRST_SEGMENT, segment.getvalue())
    if user != "root":
        host.call(ownership.give_to_user, data_dir, wal_dir, user)
