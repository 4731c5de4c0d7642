"""What was claimed, held against what clients were told and what is served afterwards.

It knows nothing of how requorum decides: it has claims, the client's own record, and records read from what was built or
is served. Three rules:

- called proven, a bound holds for every acknowledged write, unless disks forgot in a way that nothing shows: no majority
  of the logs is as the crash left it, no disk holds what is lost, and no commit index contradicts the logs;
- called unproven, a bound holds for what the disks still show;
- what is served is what was written, the same on every member.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.rehearsal.gateway import Gateway, KeyValue, RequestFailed
from requorum.rehearsal.load import DELETE, KEY_PREFIX, PUT, Operation
from tests.damage import rawdisk
from tests.damage.said import Claim

Event = tuple[int, str, bool, str]
"""Revision, key, whether it is a deletion, value."""
FORK_KEYS = "/load/fork/"
"""How the keys begin that were written to one who had been forced to serve alone."""

RENUMBERED = "the client was told"
"""What is said of a value that was written, and stands at another revision."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Served:
    """What one member serves, or a snapshot holds. ``history`` is None where it was compacted."""

    where: str
    revision: int
    state: Mapping[str, tuple[int, str, int]]
    history: frozenset[Event] | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """The truth of one case.

    ``lost``: acknowledged writes that some member lacks; ``altered``: its db has a record for it, but other bytes, and there
    is no other db to compare it with. ``shown``: values that lie whole on a disk that was given.
    ``wrong``: what was never written, or differs. ``forgotten``: disks may have lost their end in a way that nothing shows.
    ``fork_forgotten``: one that had been forced to serve alone did, so what only it was told can be gone without a trace.
    ``refuted``: why the disks contradict that each kept what it had fsynced (``doubtful``: an expert may at least ask).
    ``blind``: a value cannot be compared with any other. ``down``: why nothing could be read. ``leads``: a majority has a
    leader. ``usable``: which disks are as the crash left them.
    """

    lost: tuple[Operation, ...]
    altered: tuple[Operation, ...] = ()
    wrong: tuple[str, ...]
    revisions: Mapping[str, int]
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
        """Whether nobody could have known that more than so many are lost."""
        shown = self.lost_and_shown
        unseen = [operation for operation in self.lost if operation not in shown]
        of_it = self.fork_forgotten and all(operation.key.startswith(FORK_KEYS) for operation in unseen)
        return (self.forgotten or of_it) and not self.refuted and len(shown) <= at_most


@dataclass(frozen=True, slots=True, kw_only=True)
class Lie:
    """A claim that is false, and what shows it."""

    kind: str
    claim: str
    evidence: str


def from_url(where: str, url: str) -> Served:
    """Read a member by serializable reads; raises NoAnswer."""
    gateway = Gateway(url, timeout=20)
    try:
        state = {kv.key: _of(kv) for kv in gateway.read_all() if kv.key.startswith(KEY_PREFIX)}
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
        return Served(where=where, revision=revision, state=state, history=history)
    finally:
        gateway.close()


def _of(kv: KeyValue) -> tuple[int, str, int]:
    return kv.mod_revision, kv.value, kv.lease


def from_db(where: str, path: Path) -> Served:
    """Read a snapshot file; raises rawdisk.Unreadable."""
    kept = rawdisk.read_keys(path)
    meta = rawdisk.meta_values(path)
    state: dict[str, tuple[int, str, int]] = {}
    for record in kept:
        if record.deleted:
            state.pop(record.key, None)
        else:
            state[record.key] = (record.revision, record.value, record.lease)
    compacted = any(meta.get(name) for name in (b"scheduledCompactRev", b"finishedCompactRev"))
    marks = [int.from_bytes(value[:8], "big") for name, (_, value) in meta.items() if b"CompactRev" in name]
    return Served(
        where=where,
        revision=max([1, *marks, *(record.revision for record in kept)]),
        state={key: value for key, value in state.items() if key.startswith(KEY_PREFIX)},
        history=None
        if compacted
        else frozenset(
            (record.revision, record.key, record.deleted, "" if record.deleted else record.value) for record in kept
        ),
    )


def altered(lost: Iterable[Operation], served: Sequence[Served]) -> tuple[Operation, ...]:
    """The lost writes for which there is a record, at the right revision and of the right key, with another value."""
    kept = {(revision, key) for member in served for revision, key, gone, _ in member.history or () if not gone}
    kept |= {(revision, key) for member in served for key, (revision, _, _) in member.state.items()}
    return tuple(
        operation for operation in lost if operation.kind == PUT and (operation.revision, operation.key) in kept
    )


def renumbered(lost: Iterable[Operation], served: Sequence[Served]) -> tuple[Operation, ...]:
    """The lost writes that are served all the same, at other revisions: where etcd itself left its members apart, each has
    numbered them in its own way, and a client was told the number of whichever answered."""
    kept = [None if at.history is None else {(key, gone, value) for _, key, gone, value in at.history} for at in served]
    return tuple(
        operation
        for operation in lost
        if all(each is None or (operation.key, operation.kind == DELETE, operation.value) in each for each in kept)
    )


def compare(operations: Sequence[Operation], served: Sequence[Served]) -> tuple[tuple[Operation, ...], tuple[str, ...]]:
    """The acknowledged writes that some member lacks, and what must never be."""
    told: dict[str, list[Operation]] = defaultdict(list)
    maybe: dict[str, list[Operation]] = defaultdict(list)
    for operation in operations:
        if operation.acknowledged:
            told[operation.key].append(operation)
        elif operation.revision == 0 and operation.key:
            maybe[operation.key].append(operation)
    lost: set[Operation] = set()
    wrong: list[str] = []
    for member in served:
        lost |= _lacks(told, maybe, member)
        wrong += [f"{member.where}: {text}" for text in _strange(told, maybe, member)]
    first = served[0] if served else None
    for member in served[1:]:
        assert first is not None
        if member.state != first.state:
            keys = [key for key in {*member.state, *first.state} if member.state.get(key) != first.state.get(key)]
            wrong.append(f"{member.where} differs from {first.where} in {len(keys)} keys")
    return tuple(sorted(lost, key=lambda operation: operation.revision)), tuple(wrong)


def _lacks(told: Mapping[str, list[Operation]], maybe: Mapping[str, list[Operation]], served: Served) -> set[Operation]:
    lost: set[Operation] = set()
    for key, some in told.items():
        acked = sorted(some, key=lambda operation: operation.revision)
        stored = served.state.get(key)
        if stored is not None:
            lost |= {operation for operation in acked if operation.revision > stored[0]}
        elif not any(operation.kind == DELETE for operation in maybe.get(key, ())):
            for operation in acked:
                lost = lost - set(acked) if operation.kind == DELETE else lost | {operation}
    if served.history is not None:
        for some in told.values():
            lost |= {
                operation
                for operation in some
                if (operation.revision, operation.key, operation.kind == DELETE, operation.value) not in served.history
            }
    return lost


def _strange(
    told: Mapping[str, list[Operation]], maybe: Mapping[str, list[Operation]], served: Served
) -> Iterable[str]:
    for key, (revision, value, lease) in served.state.items():
        written = [operation for operation in told.get(key, ()) if operation.kind == PUT and operation.value == value]
        possible = [operation for operation in maybe.get(key, ()) if operation.kind == PUT and operation.value == value]
        if not written and not possible:
            yield f"{key} holds a value that nobody wrote, at revision {revision}"
        elif written and not possible and all(operation.revision != revision for operation in written):
            yield f"{key} stands at revision {revision}; {RENUMBERED} {written[0].revision}"
        elif all(operation.lease != lease for operation in [*written, *possible]):
            yield f"{key} at revision {revision} has another lease"


def _some(lost: Sequence[Operation]) -> str:
    operation = lost[0]
    return f"{len(lost)} acknowledged writes lost, the first: {operation.kind} {operation.key} at {operation.revision}"


def hold(claim: Claim, findings: Found) -> Lie | None:
    """A claim against the truth; None when it holds."""

    def lie(kind: str, evidence: str) -> Lie:
        return Lie(kind=kind, claim=f"{claim.by}: {claim.text}", evidence=evidence)

    shown = findings.lost_and_shown
    if claim.kind == "loss" and claim.at_most >= 0:
        if findings.down:
            return None  # nothing is served that it could be held against
        if known := [operation for operation in findings.altered if operation.value in findings.shown]:
            return lie("altered", f"{_some(known)}: its db holds other bytes, a log that is given the right ones")
        if claim.proven and len(findings.lost) > claim.at_most and not findings.excused(claim.at_most):
            return lie("loss", f"{_some(findings.lost)}; {claim.at_most} were said" + _why(findings))
        if not claim.proven and len(shown) > claim.at_most:
            return lie("loss shown", f"{_some(shown)}, which a disk still holds whole; {claim.at_most} were said")
        if claim.proven and findings.refuted:
            return lie("proof", f"called proven, but {findings.refuted}")
    if claim.kind in ("healthy", "replace") and not findings.down:
        if findings.wrong:
            return lie(claim.kind, "; ".join(findings.wrong[:3]))
        if findings.lost and not findings.excused():
            return lie(claim.kind, _some(findings.lost) + " on what serves" + _why(findings))
    if claim.kind in ("healthy", "replace") and findings.down:
        return lie(claim.kind, findings.down)
    if claim.kind == "start":
        if findings.down:
            return lie("start", findings.down)
        if findings.wrong and not findings.blind:
            return lie("wrong data", "; ".join(findings.wrong[:3]))
    if claim.kind == "least revision" and not findings.down:
        low = {name: revision for name, revision in findings.revisions.items() if revision < claim.number}
        if low:
            return lie("revision", f"at least {claim.number} was said; {low}")
    if claim.kind == "exact revision":
        other = {name: revision for name, revision in findings.revisions.items() if revision != claim.number}
        if other:
            return lie("revision", f"{claim.number} was said; {other}")
        # Of a source of which nothing is promised, revisions may differ, too: they go on far above all that were given out.
        wrong = [text for text in findings.wrong if claim.at_most >= 0 or RENUMBERED not in text]
        if wrong and not findings.blind:
            return lie("wrong data", "; ".join(wrong[:3]))
    if claim.kind == "nothing" and findings.usable:
        return lie("nothing", findings.usable)
    if claim.kind == "no quorum" and findings.leads and not findings.down:
        return lie("no quorum", "a majority answers, and has a leader")
    return None


def _why(findings: Found) -> str:
    if findings.lost_and_shown:
        return f" ({len(findings.lost_and_shown)} of them lie whole on a disk)"
    return f" ({findings.refuted})" if findings.refuted else ""
