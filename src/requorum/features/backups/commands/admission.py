"""Compare a serving cluster with a store's history, and refuse to add to a history that it does not continue."""

import contextlib
from collections.abc import Sequence
from dataclasses import replace

from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.features.backups import empty_stores
from requorum.features.backups.commands import describe, members, own_runs, wal_requests
from requorum.features.backups.commands.members import Member
from requorum.features.backups.stores import signed
from requorum.features.backups.stores.base import Denied, Store
from requorum.features.backups.stores.opening import open_stores
from requorum.features.backups.timelines import continuity, recording
from requorum.features.backups.timelines.continuity import Live
from requorum.features.backups.timelines.history import History, read_history
from requorum.features.backups.timelines.listing import Listing, list_recent
from requorum.features.backups.timelines.ownership import seen_from
from requorum.features.backups.timelines.recording import Admitted, Diverged, IsDrill
from requorum.inventory.backups import Signing, StoreSettings
from requorum.operations import recovery_stores
from requorum.operations.hosts import ClusterAccess
from requorum.reports.backup_manifest import Manifest
from requorum.survey.evidence.timelines import is_drill_token

HINT = Hint(
    "if two clusters share the store, give each its own `backups.name` in the inventory; if this "
    "cluster lost its data, run ",
    suggest("restore", "latest").when("if the cluster lost its data"),
    "; if it replaces the old one, run ",
    suggest("backup", "create", "--new-cluster").when("if the cluster replaces the old one"),
    " once",
)


def observe(ours: Manifest, source: Member, *, running: bool = True) -> Live:
    """Describe the cluster of ``source``. Without ``running``, etcd has stopped in the state ``ours``."""

    def refresh() -> Manifest:
        if not running:
            return ours
        revision, uid = describe.catch_up(source)
        now = members.query(source.client)
        if now.cluster_id != source.cluster_id:
            raise RequorumError(f"{source.name} is now in another cluster", hint="repeat the command")
        return replace(ours, revision=revision, kubernetes_uid=uid, index=now.applied, term=now.term)

    def has_request(index: int, request_id: str) -> bool | None:
        if running and ours.index < index and refresh().index < index:
            return False
        return wal_requests.has(source, index, request_id)

    return Live(
        state=ours,
        refresh=refresh,
        has_request=has_request,
        runs=own_runs.known_to(source),
        has_drill_token=is_drill_token(source.client.config.token),
    )


def observe_now(cluster: str, source: Member) -> Live:
    """Describe a serving cluster, for a command that takes no backup. Raises RequorumError."""
    return observe(describe.draft(cluster, source, describe.list_peers(source), (), ()), source)


def admit(
    store: Store,
    live: Live,
    access: ClusterAccess | None,
    *,
    new_cluster: bool = False,
    make_current: bool = False,
    listing: Listing | None = None,
) -> Admitted:
    """Return the cluster's place in a store's history, and record it there. Raises RequorumError.

    Unless ``new_cluster`` is set, raises Refused if the cluster has diverged from that history.
    """
    try:
        listing = listing or list_recent(store, live.state.cluster)
    except Denied:  # a caller that may only write would go on
        if live.since_drill and not new_cluster:
            raise drill_refusal(store) from None
        raise
    configured = access.inventory.backups.stores if access else ()
    others = [settings for settings in configured if settings.url != store.url]
    try:
        if access and not (new_cluster or listing.trusted) and 0 < len(others) < len(configured):
            _require_others_agree(store, others, live, access)
        if listing.complete and not (new_cluster or listing.trusted):
            _require_unsigned_agree(signed.unchecked(store), live)
        return recording.admit(store, listing, live, new_cluster=new_cluster, make_current=make_current)
    except IsDrill:
        raise drill_refusal(store) from None
    except Diverged as err:
        raise _refusal(store, live, err) from None


def require_continuity(store: Store, live: Live, *, changed: str) -> None:
    """Raise Refused if :func:`admit` would refuse the cluster. Nothing is recorded."""
    history = own_history(list_recent(store, live.state.cluster), live)
    if reason := continuity.divergence(history, live, continuity.last_request(store, history, live.state.cluster_id)):
        refusal = _refusal(store, live, Diverged(reason, history.backups[0].id if history.backups else ""))
        refusal.changed = changed
        raise refusal


def _refusal(store: Store, live: Live, cause: Diverged) -> Refused:
    stored = f"the newest backup of {live.state.cluster}, {cause.backup}," if cause.backup else "the WAL archive"
    text = f"{store.url}: {stored} seems to be of another cluster: {cause}"
    return Refused(text, code="store-other-cluster", hint=HINT)


def drill_refusal(store: Store) -> Refused:
    """Return the error for a drill that tries to write to a store."""
    keep = suggest("backup", "create", "--new-cluster").when("if the drill is to replace the original")
    hint = Hint("a drill needs no backups; only if it is to replace the original, run ", keep, " once")
    return Refused(f"{store.url}: {continuity.DRILL}, so it is not backed up", code="store-other-cluster", hint=hint)


def own_history(listing: Listing, live: Live) -> History:
    """Return the part of a store's history that a serving cluster must continue."""
    return seen_from(read_history([listing], live.rolled_back), live.state.identity)


def accept_in_default_store(live: Live, signing: Signing | None = None) -> None:
    """Accept a new cluster in the default store too. Surveys read that store even after backups have moved elsewhere."""
    with (
        contextlib.suppress(RequorumError, RuntimeError),
        open_stores([recovery_stores.default_store(signing)]) as (store,),
    ):
        listing = list_recent(store, live.state.cluster)
        latest = read_history([listing]).latest
        if latest and live.state.shares_addresses(latest.manifest):
            recording.admit(store, listing, live, new_cluster=True)


def _require_unsigned_agree(store: Store, live: Live) -> None:
    """Adding signers must not hide a wipe. The unsigned history can only refuse the first signed backup."""
    history = own_history(list_recent(store, live.state.cluster), live)
    if reason := continuity.divergence(history, live, continuity.last_request(store, history, live.state.cluster_id)):
        raise Diverged(f"{reason} (it has no valid signature)", history.backups[0].id if history.backups else "")


def _require_others_agree(empty: Store, others: Sequence[StoreSettings], live: Live, access: ClusterAccess) -> None:
    """A store that is new or unmounted must not adopt a wiped cluster, whose backup could then become the latest."""
    from requorum.features.backups.reading.stores import Client  # slow to import

    name, unread = live.state.cluster, []
    compared = False
    for settings in others:
        client = Client(settings, access.connections)
        history = own_history(client.listing(name), live)
        is_ours = any(live.state.shares_addresses(backup.manifest) for backup in history.backups)
        if is_ours and (reason := continuity.divergence(history, live, None)):
            raise Diverged(f"{reason} (that backup is in {settings.url})", history.backups[0].id)
        compared |= bool(is_ours)
        with open_stores([settings], access.connections) as (store,):
            if client.problem and empty_stores.had_backups(store, name):
                unread.append(f"{store.url}: {client.problem}")
    # Stores that have all lost their backups would otherwise refuse each other forever. They warn instead.
    if unread and not compared and not empty_stores.had_backups(empty, name):
        raise Refused(
            f"{empty.url} has no backup of {name} yet, and the store that would show whether the cluster was wiped "
            f"cannot be read: {unread[0]}",
            code="store-not-read",
            hint="repair that store; if it is gone and the cluster has its data, remove it from `backups.stores`",
        )
