"""Find how far the serving cluster believes that a stopped member's WAL reaches.

A leader remembers the last entry that each follower acknowledged. If a follower returns with less, as from an old disk
image, the first heartbeat makes it panic with "tocommit is out of range". Its own files cannot show that.
"""

import json
from collections.abc import Sequence
from dataclasses import replace

from requorum.base.errors import RequorumError
from requorum.etcd import server_messages
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.system import net
from requorum.survey.evidence.model import MemberEvidence


def with_acknowledged(members: Sequence[MemberEvidence], connections: Connections) -> list[MemberEvidence]:
    """Return the members, with ``acknowledged`` set for those that do not respond while others have a leader."""
    serving = [member for member in members if member.known_live and member.known_live.leader]
    if not serving or all(member.known_live or not member.known_log for member in members):
        return list(members)
    leaders = [it for it in serving if it.known_live and it.known_live.leader == it.known_live.member_id] or serving
    progress = {
        member_id: index for it in leaders for member_id, index in _read_progress(connections[it.host], it).items()
    }
    return [
        replace(member, acknowledged=max(progress.get(member.known_log.member_id, 0), _index_in_panic(member)))
        if member.known_log and not member.known_live
        else member
        for member in members
    ]


def _index_in_panic(member: MemberEvidence) -> int:
    """Return the index from the member's own log, for a leader that cannot be asked or was elected since."""
    return server_messages.missing_commit_index(member.ending.last_fatal_line) if member.ending else 0


def _read_progress(connection: Connection, member: MemberEvidence) -> dict[int, int]:
    """Return the last acknowledged index of each follower that a leader has lost contact with, by member ID."""
    if (config := member.known_config) is None or not connection.has_python:
        return {}
    try:
        tls = config.tls
        page = connection.call(net.fetch_page, config.endpoint, "/debug/vars", tls.ca, tls.cert, tls.key)
        followers = json.loads(page)["raft.status"]["progress"]
        # A follower that is being replicated to may have started and caught up since its WAL was read.
        return {int(name, 16): int(it["match"]) for name, it in followers.items() if it["state"] != "StateReplicate"}
    except (RequorumError, OSError, LookupError, TypeError, ValueError, AttributeError, RecursionError):
        return {}
