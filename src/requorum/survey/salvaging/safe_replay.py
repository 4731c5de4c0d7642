"""Find how much of a WAL has the same effect on a salvaged db as it had on the original.

An entry that reads lost data can take another branch. That would invent a write, or shift the revisions that later
conditions compare, so the replay ends before it.
"""

from collections.abc import Sequence

from requorum.etcdfiles.messages import Entry
from requorum.etcdfiles.replay import requests, simulate
from requorum.salvage.fill_log import UNDECODABLE, request_of
from requorum.salvage.model import BucketState, SalvageResult
from requorum.survey.readers import cache


def count_safe(db: str, result: SalvageResult, entries: Sequence[Entry]) -> int:
    """Return the number of leading ``entries`` whose outcome does not depend on what the db at ``db`` has lost."""
    if result.exact:
        return len(entries)
    rules = ["alarm", "auth", *(("authRoles", "authUsers") if result.auth_enabled else ())]
    if any(gap.last is None or gap.last > result.revision for gap in result.gaps) or not all(
        result.buckets.get(name, BucketState.INTACT).exact for name in rules
    ):
        return 0
    doubtful = {*result.missing_keys, *result.stale_keys, *result.resurrected_keys, *result.unverified_keys}
    known: set[bytes] | None = None
    if result.checksum_mismatch:
        known = set()
    elif result.gaps or doubtful:
        known = cache.read(db, simulate.required_keys(entries)).live.keys() - doubtful
    # With authentication, a lease's other keys decide whether a put may use it.
    leases = result.leases.exact and (known is None or not result.auth_enabled)
    for position, request in enumerate(map(request_of, entries)):
        if simulate.may_reject_writes(request):
            leases = leases and known is None
            if not result.auth.exact:
                return position
        if not _is_safe(request, known, leases=leases):
            return position
    return len(entries)


def _is_safe(request: requests.Request | requests.Op, known: set[bytes] | None, *, leases: bool) -> bool:
    """Return whether a request reads only ``known`` keys, which None means all are, and leases only if allowed."""

    def is_known(key: bytes, end: bytes = b"") -> bool:
        return known is None or (not end and key in known)

    match request:
        case requests.Put():
            reads = request.ignore_value or request.ignore_lease
            return (leases or not request.lease) and (not reads or is_known(request.key))
        case requests.DeleteRange():
            return is_known(request.key, request.end)
        case requests.Txn():
            return all(is_known(compare.key, compare.end) for compare in request.compares) and all(
                _is_safe(operation, known, leases=leases) for operation in (*request.success, *request.failure)
            )
        case requests.Range():
            return known is None or request.revision <= 0  # the gaps are marked as compacted
        case requests.Revoke():
            return leases and known is None
    return request is not UNDECODABLE
