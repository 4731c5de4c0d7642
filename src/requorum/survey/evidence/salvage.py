"""The record of what a salvaged db holds and lacks.

Runs on the hosts too: Python 3.8, standard library only.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class KeySample:
    """A number of keys, and the names of the first few hundred."""

    count: int = 0
    names: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class SalvageSummary:
    """The result of salvaging a db, before the WAL is replayed onto it.

    - ``gaps``: the inclusive ranges of revisions whose records may be lost.
    - ``missing``: the absent keys that a damaged record or another file names.
    - ``stale``: the keys that a lost record may have changed or deleted.
    - ``unverified``: the keys whose value may be altered. With ``bad_checksum``, any value may be.
    - ``end_unknown``: whether the db may have had later writes that the replay does not restore.
    - ``buckets``: the other buckets that may be incomplete, apart from those of authentication.
    - ``auth_enabled``: None if authentication is off in the result, but may have been on.
    - ``omitted_entries``: the number of readable WAL entries after the db that are not replayed.
    - ``omitted``: the keys that those entries may have changed.
    - ``recounted``: the keys with the right value, but possibly another version and creation revision.
    - ``auth_disabled``: whether requorum turned authentication off, because the root user is lost.
    """

    sha256: str
    size: int
    records: int
    live_keys: int
    gaps: tuple[tuple[int, int], ...] = ()
    missing: KeySample = KeySample()
    stale: KeySample = KeySample()
    unverified: KeySample = KeySample()
    bad_checksum: bool = False
    end_unknown: bool = False
    buckets: tuple[str, ...] = ()
    lost_leases: int = 0
    auth_enabled: bool | None = False
    users_uncertain: bool = False
    root_user_lost: bool = False
    omitted_entries: int = 0
    omitted: KeySample = KeySample()
    recounted: KeySample = KeySample()
    auth_disabled: bool = False

    @property
    def affected_keys(self) -> int:
        """The number of keys that are named as missing, stale or unverified."""
        return self.missing.count + self.stale.count + self.unverified.count

    @property
    def lost_revisions(self) -> int:
        """The number of revisions in the gaps."""
        return sum(last - first + 1 for first, last in self.gaps)
