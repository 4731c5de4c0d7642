"""Let one archiver at a time take an interim base in a store, and space the attempts out.

The claim is the object CLUSTER/base-claim.json, so it also binds an archiver that was restarted. It is not a lock, and
no data depends on it: a lost race costs one more backup.
"""

import secrets
import time
from dataclasses import dataclass

import msgspec

from requorum.features.backups.selection import SKEW
from requorum.features.backups.stores.base import Altered, Archived, Missing, Store, put_retrying, take
from requorum.reports import backup_manifest

SCHEMA = "requorum/BaseClaim/v1"
HOLD_SECONDS = 3600.0
"""How long a claim lasts if its backup fails, or its archiver is killed."""
_SETTLE_SECONDS = 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class _Claim:
    schema: str = SCHEMA
    token: str
    until: float


def seconds_held(store: Store, cluster: str) -> float:
    """Return how much longer the last claim lasts. Raises StoreError."""
    claim = _read(store, cluster)
    seconds = claim.until - time.time() if claim else 0.0
    # A writer whose clock ran ahead must not stop the bases permanently.
    return seconds if 0 < seconds <= HOLD_SECONDS + SKEW else 0.0


def acquire(store: Store, cluster: str) -> bool:
    """Claim the next base, and return whether this archiver is to take it. Raises StoreError.

    If a store needs over 2 s to record a claim, two archivers may both take the base.
    """
    if seconds_held(store, cluster):
        return False
    token = hold(store, cluster, HOLD_SECONDS)
    # Not every store has a conditional write. Of the archivers that found no claim, the last to write one wins.
    time.sleep(_SETTLE_SECONDS)
    claim = _read(store, cluster)
    return claim is not None and claim.token == token


def hold(store: Store, cluster: str, seconds: float) -> str:
    """Replace the claim with one that lasts ``seconds``, and return its token. Raises StoreError."""
    claim = _Claim(token=secrets.token_hex(8), until=time.time() + min(seconds, HOLD_SECONDS))
    put_retrying(store, _key(cluster), lambda: [msgspec.json.encode(claim) + b"\n"])
    return claim.token


def _read(store: Store, cluster: str) -> _Claim | None:
    try:
        return backup_manifest.parse_record(
            take(store.get(_key(cluster)), backup_manifest.MAX_RECORD_BYTES), _Claim, SCHEMA
        )
    except (Missing, Altered, Archived, ValueError):
        return None


def _key(cluster: str) -> str:
    return f"{cluster}/base-claim.json"
