"""Check requorum's claims against the acknowledged writes and the recovered data.

The judge is independent of requorum's decision logic. It applies five rules:

- A proven loss bound must cover every acknowledged write, unless the loss is undetectable: no majority of WALs is
  intact, no disk holds the lost writes, and no commit index contradicts the WALs.
- An unproven loss bound must cover the writes that are still on the disks.
- All members must serve the same data, and only values that clients wrote.
- The data must come from one timeline, whatever loss was announced.
- A salvage must report every key that it lacks or has out of date, and may lose writes only if the operator chose it.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.features.rehearsal.gateway import Gateway, KeyValue, RequestFailed
from requorum.features.rehearsal.load import DELETE, KEY_PREFIX, PUT, Operation
from tests.damage import rawdisk
from tests.damage.cli_claims import Claim

Event = tuple[int, str, bool, str]
"""Revision, key, whether it is a deletion, value."""
FORK_KEYS = "/load/fork/"
"""The key prefix for writes made after the crash, such as those to a member started with --force-new-cluster."""

RENUMBERED = "the write was acknowledged at revision"
"""The phrase that identifies a finding about a correct value at the wrong revision."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreContents:
    """The contents of a member or a snapshot. ``history`` is None if the store was compacted."""

    where: str
    revision: int
    state: Mapping[str, tuple[int, str, int]]
    history: frozenset[Event] | None

    @property
    def values(self) -> set[str]:
        """The current values and those in the history."""
        return {value for _, value, _ in self.state.values()} | {value for *_, value in self.history or () if value}


@dataclass(frozen=True, slots=True, kw_only=True)
class GroundTruth:
    """The ground truth of one case.

    - ``lost``: acknowledged writes that at least one member lacks
    - ``altered``: writes whose value was corrupted in a db that cannot be checked against others
    - ``wrong``: descriptions of data that no client wrote, or that differs between members
    - ``hybrid``: the evidence that the data mixes two timelines
    - ``on_fork``: whether the data has writes made after the crash that do not continue the timeline
    - ``last_put``: the highest revision of a current key, which a revision bump does not change
    - ``keys``: the current keys
    - ``shown``: the values that are intact on a disk given to requorum
    - ``forgotten``: whether the WALs may have lost their last entries without a trace
    - ``fork_forgotten``: the same for a member started with --force-new-cluster, which excuses only the writes made to
      it
    - ``refuted``: evidence on the disks that fsynced data was lost
    - ``doubtful``: whether an expert would have reason to call the loss unproven
    - ``blind``: whether too few intact dbs remain to detect a flipped value by comparison
    - ``down``: why no data could be read
    - ``leads``: whether a majority has a leader
    - ``usable``: a description of the disks that are unchanged since the crash
    """

    lost: tuple[Operation, ...]
    altered: tuple[Operation, ...] = ()
    wrong: tuple[str, ...]
    revisions: Mapping[str, int]
    hybrid: str = ""
    on_fork: bool = False
    last_put: int = 0
    keys: frozenset[str] = frozenset()
    shown: frozenset[str] = frozenset()
    forgotten: bool = False
    fork_forgotten: bool = False
    refuted: str = ""
    doubtful: bool = False
    blind: bool = False
    down: str = ""
    leads: bool = True
    usable: str = ""

    @property
    def lost_and_shown(self) -> list[Operation]:
        """The lost writes that a disk still holds."""
        return [operation for operation in self.lost if operation.kind == PUT and operation.value in self.shown]

    def excused(self, at_most: int = 0) -> bool:
        """Return whether a loss of more than ``at_most`` writes was impossible to detect."""
        shown = {*self.lost_and_shown}
        unseen = [operation for operation in self.lost if operation not in shown]
        only_fork_writes = self.fork_forgotten and all(operation.key.startswith(FORK_KEYS) for operation in unseen)
        return (self.forgotten or only_fork_writes) and not self.refuted and len(shown) <= at_most


@dataclass(frozen=True, slots=True, kw_only=True)
class FalseClaim:
    """A false claim and the evidence against it."""

    kind: str
    claim: str
    evidence: str


def from_url(where: str, url: str) -> StoreContents:
    """Read a member's contents with serializable reads. Raise RequestFailed on failure."""
    gateway = Gateway(url, timeout=20)
    try:
        state = {kv.key: _key_state(kv) for kv in gateway.read_all() if kv.key.startswith(KEY_PREFIX)}
        revision = gateway.revision()
        history: frozenset[Event] | None = frozenset()
        try:
            if revision > 1:
                history = frozenset(
                    (kv.mod_revision, kv.key, deleted, "" if deleted else kv.value)
                    for deleted, kv in gateway.history(1, revision)
                )
        except RequestFailed as err:
            if "compacted" not in str(err) and "compact" not in str(err):
                raise
            history = None
        return StoreContents(where=where, revision=revision, state=state, history=history)
    finally:
        gateway.close()


def _key_state(kv: KeyValue) -> tuple[int, str, int]:
    return kv.mod_revision, kv.value, kv.lease


def from_db(where: str, path: Path) -> StoreContents:
    """Read a snapshot's contents. Raise rawdisk.Unreadable on failure."""
    records = rawdisk.read_keys(path)
    meta = rawdisk.meta_values(path)
    state: dict[str, tuple[int, str, int]] = {}
    for record in records:
        if record.deleted:
            state.pop(record.key, None)
        else:
            state[record.key] = (record.revision, record.value, record.lease)
    compacted = any(meta.get(name) for name in (b"scheduledCompactRev", b"finishedCompactRev"))
    marks = [int.from_bytes(value[:8], "big") for name, (_, value) in meta.items() if b"CompactRev" in name]
    return StoreContents(
        where=where,
        revision=max([1, *marks, *(record.revision for record in records)]),
        state={key: value for key, value in state.items() if key.startswith(KEY_PREFIX)},
        history=None
        if compacted
        else frozenset(
            (record.revision, record.key, record.deleted, "" if record.deleted else record.value) for record in records
        ),
    )


def altered_writes(lost: Iterable[Operation], served: Sequence[StoreContents]) -> tuple[Operation, ...]:
    """Return the lost writes that are stored with the right key and revision, but a different value."""
    records = {
        (revision, key) for member in served for revision, key, deleted, _ in member.history or () if not deleted
    }
    records |= {(revision, key) for member in served for key, (revision, _, _) in member.state.items()}
    return tuple(
        operation for operation in lost if operation.kind == PUT and (operation.revision, operation.key) in records
    )


def renumbered_writes(lost: Iterable[Operation], served: Sequence[StoreContents]) -> tuple[Operation, ...]:
    """Return the apparently lost writes that are served at other revisions.

    If etcd itself let the members diverge, each numbers the writes differently, and a client sees the revision of
    whichever member responded.
    """
    records = [
        None if member.history is None else {(key, deleted, value) for _, key, deleted, value in member.history}
        for member in served
    ]
    return tuple(
        operation
        for operation in lost
        if all(
            events is None or (operation.key, operation.kind == DELETE, operation.value) in events for events in records
        )
    )


def compare(
    operations: Sequence[Operation], served: Sequence[StoreContents]
) -> tuple[tuple[Operation, ...], tuple[str, ...]]:
    """Return the acknowledged writes that any member lacks, and descriptions of incorrect data."""
    acknowledged: dict[str, list[Operation]] = defaultdict(list)
    uncertain: dict[str, list[Operation]] = defaultdict(list)
    for operation in operations:
        if operation.acknowledged:
            acknowledged[operation.key].append(operation)
        elif operation.revision == 0 and operation.key:
            uncertain[operation.key].append(operation)
    lost: set[Operation] = set()
    wrong: list[str] = []
    for member in served:
        lost |= _missing_writes(acknowledged, uncertain, member)
        wrong += [f"{member.where}: {text}" for text in _unexpected_data(acknowledged, uncertain, member)]
    first = served[0] if served else None
    for member in served[1:]:
        assert first is not None
        if member.state != first.state:
            keys = [key for key in {*member.state, *first.state} if member.state.get(key) != first.state.get(key)]
            wrong.append(f"{member.where} differs from {first.where} in {len(keys)} keys")
    return tuple(sorted(lost, key=lambda operation: operation.revision)), tuple(wrong)


def _missing_writes(
    acknowledged: Mapping[str, list[Operation]], uncertain: Mapping[str, list[Operation]], served: StoreContents
) -> set[Operation]:
    lost: set[Operation] = set()
    for key, writes in acknowledged.items():
        acked = sorted(writes, key=lambda operation: operation.revision)
        stored = served.state.get(key)
        if stored is not None:
            lost |= {operation for operation in acked if operation.revision > stored[0]}
        elif not any(operation.kind == DELETE for operation in uncertain.get(key, ())):
            for operation in acked:
                if operation.kind == DELETE:
                    lost.difference_update(acked)
                else:
                    lost.add(operation)
    if served.history is not None:
        for writes in acknowledged.values():
            lost |= {
                operation
                for operation in writes
                if (operation.revision, operation.key, operation.kind == DELETE, operation.value) not in served.history
            }
    return lost


def _unexpected_data(
    acknowledged: Mapping[str, list[Operation]], uncertain: Mapping[str, list[Operation]], served: StoreContents
) -> Iterable[str]:
    for key, (revision, value, lease) in served.state.items():
        written = [
            operation for operation in acknowledged.get(key, ()) if operation.kind == PUT and operation.value == value
        ]
        possible = [
            operation for operation in uncertain.get(key, ()) if operation.kind == PUT and operation.value == value
        ]
        if not written and not possible:
            yield f"{key} has a value that no client wrote, at revision {revision}"
        elif written and not possible and all(operation.revision != revision for operation in written):
            yield f"{key} is at revision {revision}, but {RENUMBERED} {written[0].revision}"
        elif all(operation.lease != lease for operation in [*written, *possible]):
            yield f"{key} at revision {revision} has the wrong lease"


def present(operations: Iterable[Operation], served: Sequence[StoreContents]) -> list[Operation]:
    """Return the puts whose value any member has."""
    values = {value for member in served for value in member.values}
    return [operation for operation in operations if operation.kind == PUT and operation.value in values]


def find_hybrid(one: Iterable[Operation], other: Iterable[Operation], served: Sequence[StoreContents]) -> str:
    """Describe how the data mixes the writes of two sides of a fork, or return an empty string."""
    first, second = present(one, served), present(other, served)
    if not first or not second:
        return ""
    return (
        f"the data has {len(first)} writes of one timeline, such as {first[0].key} at {first[0].revision}, "
        f"and {len(second)} of another, such as {second[0].key} at {second[0].revision}"
    )


def _describe_lost(lost: Sequence[Operation]) -> str:
    operation = lost[0]
    return (
        f"{len(lost)} acknowledged writes lost, starting with {operation.kind} {operation.key} at {operation.revision}"
    )


def check_claim(claim: Claim, truth: GroundTruth) -> FalseClaim | None:
    """Check a claim against the ground truth. Return the evidence against it, or None if it holds."""

    def lie(kind: str, evidence: str) -> FalseClaim:
        return FalseClaim(kind=kind, claim=f"{claim.by}: {claim.text}", evidence=evidence)

    if truth.hybrid and claim.kind in ("start", "exact revision"):
        return lie("hybrid", truth.hybrid)
    shown = truth.lost_and_shown
    if claim.kind == "loss" and claim.at_most >= 0:
        if truth.down:
            return None  # there is no data to check the claim against
        if known := [operation for operation in truth.altered if operation.value in truth.shown]:
            return lie("altered", f"{_describe_lost(known)}: the db has a wrong value, but a WAL has the right one")
        if claim.proven and len(truth.lost) > claim.at_most and not truth.excused(claim.at_most):
            return lie("loss", f"{_describe_lost(truth.lost)}; claimed at most {claim.at_most}" + _evidence_note(truth))
        if not claim.proven and len(shown) > claim.at_most:
            return lie("loss shown", f"{_describe_lost(shown)}, all intact on a disk; claimed at most {claim.at_most}")
        if claim.proven and truth.refuted:
            return lie("proof", f"called proven, but {truth.refuted}")
    if claim.kind in ("healthy", "replace") and not truth.down:
        if truth.wrong:
            return lie(claim.kind, "; ".join(truth.wrong[:3]))
        if truth.lost and not truth.excused():
            return lie(claim.kind, _describe_lost(truth.lost) + " in the live cluster" + _evidence_note(truth))
    if claim.kind in ("healthy", "replace") and truth.down:
        return lie(claim.kind, truth.down)
    if claim.kind == "start":
        if truth.down:
            return lie("start", truth.down)
        if truth.wrong and not truth.blind:
            return lie("wrong data", "; ".join(truth.wrong[:3]))
    if claim.kind == "least revision" and not truth.down:
        low = {name: revision for name, revision in truth.revisions.items() if revision < claim.number}
        if low:
            return lie("revision", f"claimed at least {claim.number}, found {low}")
    if claim.kind == "exact revision":
        other = {name: revision for name, revision in truth.revisions.items() if revision != claim.number}
        if other:
            return lie("revision", f"claimed {claim.number}, found {other}")
        # A source without a loss bound may renumber writes, because the revision is bumped far above any that clients
        # saw. On a snapshot, renumbering shows that the replay skipped or repeated entries.
        strict = claim.at_most >= 0 or any(source.endswith((" + WAL", ": salvaged db")) for source in claim.about)
        wrong = [text for text in truth.wrong if strict or RENUMBERED not in text]
        if wrong and not truth.blind:
            return lie("wrong data", "; ".join(wrong[:3]))
    if claim.kind == "salvage" and not truth.down and (evidence := _refute_salvage(claim, truth)):
        return lie("salvage", evidence)
    if claim.kind == "nothing" and truth.usable:
        return lie("nothing", truth.usable)
    if claim.kind == "no quorum" and truth.leads and not truth.down:
        return lie("no quorum", "a majority responds and has a leader")
    return None


def _refute_salvage(claim: Claim, truth: GroundTruth) -> str:
    if claim.proven:
        return "a salvage must not exit with 0"
    if claim.at_most == 0 and (claim.gaps or claim.named):
        return "a lossy salvage was used without the operator's choice"
    if truth.doubtful or truth.blind:
        return ""
    newest = {write.key: write for write in truth.lost if write.revision <= claim.number}
    unreported = [
        write
        for write in newest.values()
        if write.key not in claim.named
        if write.key in truth.keys or not any(first <= write.revision <= last for first, last in claim.gaps)
    ]
    return f"not reported: {_describe_lost(unreported)}" if unreported else ""


def _evidence_note(truth: GroundTruth) -> str:
    if truth.lost_and_shown:
        return f" ({len(truth.lost_and_shown)} of them are intact on a disk)"
    return f" ({truth.refuted})" if truth.refuted else ""
