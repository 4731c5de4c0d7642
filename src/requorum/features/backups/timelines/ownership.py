"""Decide which of a store's backups are those of the cluster on some hosts, and which of them ``latest`` names.

A restore onto other hosts that nobody declared as a move leaves two branches: the original's timelines, and the copy's.
No record puts one after the other, and both clusters may still serve.

Invariants:

1. A cluster's writers see only its own branch, so another branch neither blocks nor replaces its backups.
2. A branch is chosen only if it has every write that any other branch has stored, or if the operator names it.
3. Addresses place hosts on a branch. They never decide which branch is later.
"""

import itertools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from urllib.parse import urlsplit

from requorum.base.errors import Refused, UsageError
from requorum.base.messages import rival_timelines
from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import Reason
from requorum.base.messages.suggestion import suggest
from requorum.base.serialization.times import format_time
from requorum.features.backups.selection import LIST_HINT, Backup
from requorum.features.backups.timelines.history import History
from requorum.survey.evidence.backup_ids import LATEST
from requorum.survey.evidence.cluster_identity import ClusterIdentity, parse_id


@dataclass(frozen=True, slots=True, kw_only=True)
class Branch:
    """A timeline that no stored one replaces, its head, with the ``timelines`` that lead to it.

    - ``id``: the head's name.
    - ``latest``: the head's latest usable backup. ``revision`` and ``until`` include the WAL archive.
    - ``is_copy``: whether the head was restored from another branch, and has stored no write of its own.
    """

    id: str
    timelines: frozenset[str]
    latest: Backup
    revision: int
    until: str
    is_copy: bool

    @property
    def hosts(self) -> tuple[str, ...]:
        """The addresses of the head's members."""
        return addresses_of(self.latest)


@dataclass(frozen=True, slots=True, kw_only=True)
class Choice:
    """What ``latest`` means for some hosts.

    - ``history``: the chosen branch's history, or the whole one if the choice is ``undecided``.
    - ``backups``: those of the hosts' cluster in it, latest first. On new hosts, they are of the latest cluster.
    - ``rivals``: the timelines that may be alive at once, if there are several.
    - ``copies``: the latest backup of each copy that was passed over.
    """

    history: History
    backups: Sequence[Backup]
    rivals: tuple[Branch, ...] = ()
    undecided: bool = False
    copies: Sequence[Backup] = ()

    @property
    def latest(self) -> Backup | None:
        """The backup that ``latest`` names, if it names one."""
        return None if self.undecided else next((backup for backup in self.backups if backup.usable), None)

    @property
    def warnings(self) -> list[Reason]:
        """What the operator should know about the branches that were not chosen."""
        text = f"{rival_timelines.describe(self.rivals)}; {rival_timelines.SETTLE}"
        warnings = [Reason(code="timelines-undecided", text=text)] if self.rivals else []
        for backup in self.copies:
            if self.latest and backup.date > self.latest.date:
                text = f"{backup.id} is not the latest: it is of a copy on other hosts, and no move is recorded"
                warnings.append(Reason(code="latest-uncertain", subject=backup.id, text=text))
        return warnings

    def require_decided(self, *command: str, changed: str = "") -> None:
        """Raise Refused if the operator must choose. ``command`` is a command that accepts ``--timeline``, if any."""
        if not self.undecided:
            return
        hint = Hint("run ", suggest("backup", "list"), f" and name a backup, or {rival_timelines.SETTLE}")
        if command:
            hint = rival_timelines.ways_to_name(self.rivals, *command)
        text = rival_timelines.describe(self.rivals)
        raise Refused(text, code="timelines-undecided", changed=changed, hint=hint)


def choose(history: History, hosts: ClusterIdentity | None, timeline: str = "") -> Choice:
    """Return what ``latest`` means for the cluster on ``hosts``. Raises UsageError if ``timeline`` names none."""
    branches = branches_of(history)
    if timeline:
        view = history.up_to(_named(history, timeline))
        return Choice(history=view, backups=with_related(view, view.backups[:1]))
    seeds = [backup for backup in history.backups if hosts and hosts.same_cluster(backup.manifest.identity)]
    ours = with_related(history, seeds or history.backups[:1])
    branches = [branch for branch in branches if _have_one_history(history, branch.latest, ours[0])]
    alive = [branch for branch in branches if not branch.is_copy] or branches
    chosen = _branch_on(history, branches, hosts)
    if not (chosen and all(_has_every_write(history, chosen, other) for other in alive)):
        chosen = alive[0] if len(alive) == 1 else None
    view = _only(history, chosen, branches) if chosen else history
    ids = {backup.id for backup in (*ours, *with_related(view, [chosen.latest] if chosen else []))}
    return Choice(
        history=view,
        backups=[backup for backup in view.backups if backup.id in ids],
        rivals=tuple(sorted(alive, key=lambda it: it.id)) if len(alive) > 1 else (),
        undecided=len(alive) > 1 and chosen is None,
        copies=[branch.latest for branch in branches if branch not in alive and branch is not chosen],
    )


def seen_from(history: History, hosts: ClusterIdentity | None) -> History:
    """Return the history of the branch that ``hosts`` are on, or the whole history if they are on none."""
    branches = branches_of(history)
    own = _branch_on(history, branches, hosts)
    return _only(history, own, branches) if own else history


def with_related(history: History, seeds: Sequence[Backup]) -> list[Backup]:
    """Return ``seeds`` and the other backups of the first one's cluster, wherever it has run, latest first."""
    if not seeds:
        return []
    ids = {backup.id for backup in seeds}

    def is_related(backup: Backup) -> bool:
        # The operator may have accepted a wipe on the hosts that the cluster moved to.
        return _replaces(history, backup, seeds[0]) or history.same_cluster(backup, seeds[0])

    return [backup for backup in history.backups if backup.id in ids or is_related(backup)]


def _replaces(history: History, backup: Backup, earlier: Backup) -> bool:
    """Return whether the records show that one backup's cluster took the place of another's."""
    return history.outranks(backup, earlier) and _have_one_history(history, backup, earlier)


def _have_one_history(history: History, backup: Backup, other: Backup) -> bool:
    """Return whether two backups are of one cluster, or of clusters that have replaced each other on the same hosts."""
    first, second = (
        history.lineage.origin(history.lineage.timeline_of(it), across_wipes=True) for it in (backup, other)
    )
    return first == second or history.same_cluster(backup, other)


def current_elsewhere(history: History, hosts: ClusterIdentity, backup: Backup) -> Backup | None:
    """Return the latest backup of the cluster that ``backup`` leads to, unless that cluster is the one on ``hosts``."""
    branches, timeline = branches_of(history), history.lineage.timeline_of(backup)
    heirs = [branch for branch in branches if timeline in branch.timelines and not branch.is_copy]
    # A copy may run at the backup's addresses by now.
    view = _only(history, heirs[0], branches) if len(heirs) == 1 else seen_from(history, backup.manifest.identity)
    ours = with_related(view, [backup])
    own = _branch_on(history, branches, hosts)
    if hosts.same_cluster(backup.manifest.identity) and not (own and own.is_copy):
        ours = with_related(seen_from(history, hosts), [backup]) or ours
    current = next((it for it in ours if it.id == backup.id or history.outranks(it, backup)), backup)
    return current if hosts.differs_from(current.manifest.identity) else None


def is_superseded(history: History, hosts: ClusterIdentity) -> bool:
    """Return whether the cluster ID on the hosts is that of a timeline which has moved away, or of a mere copy."""
    timelines = [history.lineage.accepted(f"{cluster_id:x}") for cluster_id in hosts.cluster_ids]
    copies = {branch.id for branch in branches_of(history) if branch.is_copy}
    return bool(timelines) and all(name in copies or history.lineage.successors(name) for name in timelines)


def restore_args(history: History, hosts: ClusterIdentity | None, backup: Backup) -> tuple[str, ...] | None:
    """Return the arguments of a restore that includes the WAL archive after a backup, or None if its ID is enough."""
    span = history.span_after(backup)
    if span is None or span.last <= backup.manifest.index:
        return None
    latest, timeline = choose(history, hosts).latest, history.lineage.timeline_of(backup)
    is_clear = latest and history.lineage.timeline_of(latest) == timeline and not other_clusters(history, hosts)
    return f"{backup.manifest.cluster}/{LATEST}", *(() if is_clear else ("--timeline", timeline))


def other_clusters(history: History, hosts: ClusterIdentity | None) -> list[Backup]:
    """Return the backups of unrelated clusters with the same name that ``latest`` could equally mean."""
    choice = choose(history, hosts)
    ours, everything = choice.backups, choice.history.backups
    others = of_different_clusters(choice.history.current(ours))
    if not any(hosts and hosts.same_cluster(backup.manifest.identity) for backup in history.backups):
        others += [backup for backup in everything if not (backup in ours or _replaces(history, ours[0], backup))]
    if ours and ours[0].manifest.revision <= 1:  # a timer backed up a new, empty cluster
        others += [backup for backup in everything if backup.manifest.revision > 1]
    return others


def of_different_clusters(backups: Sequence[Backup]) -> list[Backup]:
    """Return the newest backup of each Kubernetes cluster, or nothing if there is only one cluster."""
    newest = {backup.manifest.kubernetes_uid: backup for backup in reversed(backups) if backup.usable}
    newest.pop("", None)
    return [*newest.values()] if len(newest) > 1 else []


def branches_of(history: History) -> list[Branch]:
    """Return the branches of each cluster that has several.

    A timeline without a record is from an earlier release, so only dates can place it. Timelines at the same addresses
    cannot both be alive, so the first of them stands for the others.
    """
    lineage = history.lineage
    if len(lineage.began) < 2:
        return []
    newest = {lineage.timeline_of(backup): backup for backup in reversed(history.backups) if backup.usable}
    heads: dict[str, set[str]] = {}
    for name in dict.fromkeys(lineage.timeline_of(backup) for backup in history.backups if backup.usable):
        if name not in lineage.began or lineage.is_given_up(name) or any(lineage.outranks(it, name) for it in newest):
            continue
        first = next((it for it in heads if newest[it].manifest.shares_addresses(newest[name].manifest)), name)
        later = {other for other, event in lineage.began.items() if name in event.follows}
        heads.setdefault(first, set()).update({name}, lineage.began[name].follows, later)
    return [
        _branch(history, name, heads, newest[name])
        for name in heads
        if any(other != name and _have_one_history(history, newest[other], newest[name]) for other in heads)
    ]


def _branch(history: History, head: str, heads: Mapping[str, set[str]], latest: Backup) -> Branch:
    event, revision = history.lineage.began[head], history.revision_of(head)
    record, timelines = event.record, heads[head]
    # If no other branch leads to its original, a copy has all that is left of that.
    has_original = record.parent not in timelines and any(record.parent in other for other in heads.values())
    # Kubernetes writes as soon as it starts, so the backup that the run took has a few writes that nobody needs.
    began = max(
        [record.first_revision, *(it.manifest.revision for it in history.on_timeline(head) if it.manifest.by_run)]
    )
    from_stored = bool(record.fork.backup) or 0 < record.fork.revision <= history.revision_of(record.parent)
    return Branch(
        id=head,
        timelines=frozenset(timelines),
        latest=latest,
        revision=revision,
        until=format_time(max([latest.date, *(span.until for span in history.spans_with(latest))])),
        is_copy=from_stored and has_original and revision <= began,
    )


def _branch_on(history: History, branches: Sequence[Branch], hosts: ClusterIdentity | None) -> Branch | None:
    """Return the branch whose cluster is on the hosts, or else was on them before it moved."""
    if hosts is None or not branches:
        return None
    by_id = [branch for branch in branches if parse_id(branch.latest.manifest.cluster_id) in hosts.cluster_ids]
    place = replace(hosts, kubernetes_uid=None)
    now = [branch for branch in branches if place.same_cluster(branch.latest.manifest.identity)]
    here = {history.lineage.timeline_of(it) for it in history.backups if place.same_cluster(it.manifest.identity)}
    earlier = [branch for branch in branches if branch.timelines & here]
    found = by_id or now or earlier
    return found[0] if len(found) == 1 else None


def _has_every_write(history: History, branch: Branch, other: Branch) -> bool:
    """Return whether ``branch`` is ``other``, or left it after its last stored write."""
    lineage = history.lineage
    kept = itertools.takewhile(lambda record: not lineage.is_given_up(record.timeline), lineage.ancestry(branch.id))
    forks = (record for record in kept if record.parent == other.id)
    return branch is other or any(record.fork.revision >= other.revision for record in forks)


def _only(history: History, branch: Branch, branches: Sequence[Branch]) -> History:
    return history.without({name for other in branches for name in other.timelines} - branch.timelines)


def _named(history: History, prefix: str) -> str:
    stored = {history.lineage.timeline_of(backup) for backup in history.backups}
    names = {prefix} & stored or {name for name in stored if name.startswith(prefix)}
    if len(names) != 1:
        problem = f"{prefix!r} matches {len(names)} timelines" if names else f"no backup is on the timeline {prefix!r}"
        raise UsageError(problem, changed="nothing was changed", hint=LIST_HINT)
    return names.pop()


def addresses_of(backup: Backup) -> tuple[str, ...]:
    """Return the address and port of each member that a backup lists."""
    return tuple(sorted(_authority(member.peer_urls[0]) for member in backup.manifest.members if member.peer_urls))


def _authority(url: str) -> str:
    try:
        return urlsplit(url).netloc or url
    except ValueError:
        return url
