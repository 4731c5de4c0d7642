"""Describe the outcome of a salvage."""

import glob
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path

from requorum.base.messages.phrases import format_count
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.base.shell.shellwords import quote
from requorum.features.salvage.combine import Combined
from requorum.features.salvage.model import AUTH_BUCKETS, SalvageResult
from requorum.features.salvage.repair.raft_log import own_wal
from requorum.features.salvage.reports import AffectedKey, KeyProblem, LostRevisions, Salvage
from requorum.features.salvage.salvage_paths import Inputs
from requorum.survey.kubernetes import keys

__all__ = ["summarize"]

_MAX_RANGES = 8
_UNCHECKED = "a db has no checksums, so an altered record can go unnoticed unless another input has it"
_REPLACEABLE = ("alarm", "cluster", "members", "members_removed")
"""The buckets that a restore or the restored cluster rewrites."""


def summarize(combined: Combined, inputs: Inputs, target: Path, rebuild_command: str) -> Salvage:
    """Return the report for the snapshot ``target``. ``rebuild_command`` replays the same inputs with etcd."""
    result = combined.result
    names = {str(path): name for path, name in (inputs.dbs | inputs.wal_dirs).items()}
    gaps: list[LostRevisions] = []
    for gap in result.gaps:
        adjacent = gaps and gap.first <= (gaps[-1].last or 0) + 1
        gaps.append(LostRevisions(first=gaps.pop().first if adjacent else gap.first, last=gap.last))
    if result.committed_revision and [gap.last for gap in gaps] == [None]:
        # The gap is only the rest of the unfinished commit, about which there is a warning of its own.
        combined = replace(combined, result=replace(result, stale_keys=(), resurrected_keys=()))
        lost = list[LostRevisions]()
    else:
        lost = gaps
    warnings = [
        *_record_warnings(combined.result, lost),
        *_tail_warnings(combined, rebuild_command),
        *_end_warnings(combined, inputs),
        *_bucket_warnings(result, auth_disabled=combined.findings.auth_disabled),
        *(
            Reason(code="salvage-input-unused", subject=name, text=f"{name} may hold more data: {problem}")
            for name, problem in _unused(combined, inputs)
        ),
    ]
    report = Salvage(
        path=str(target),
        size=result.size,
        sha256=result.sha256,
        revision=result.revision,
        live_keys=result.live_keys,
        complete=not warnings,
        base=inputs.dbs[combined.base],
        damage=tuple(f"page {damage.page}: {damage.detail}" for damage in result.damage),
        records={names.get(origin, origin): count for origin, count in result.records.items()},
        withheld_records=result.withheld_records,
        gaps=tuple(gaps),
        keys=tuple(_affected_keys(combined, names)),
        buckets={name: state.value for name, state in result.buckets.items()},
        auth_enabled=result.auth_enabled,
        omitted_writes=combined.findings.omitted_writes,
        notes=tuple(_notes(combined, inputs)),
        next_command=f"requorum restore {quote(str(target))}",
    )
    if not warnings and not result.has_valid_checksum:
        report = replace(report, notes=(*report.notes, _UNCHECKED))
    return with_warnings(report, warnings)


def _affected_keys(combined: Combined, names: dict[str, str]) -> Iterator[AffectedKey]:
    result, findings = combined.result, combined.findings
    groups: dict[KeyProblem, Iterable[bytes]] = {
        "missing": result.missing_keys,
        "possibly-missing": findings.withheld.keys() - result.missing_keys,
        "unverified": result.unverified_keys,
        "write-omitted": findings.omitted_keys,
        "write-guessed": findings.applied.guessed_keys,
        "recounted": findings.applied.uncounted_keys,
        "stale": set(result.stale_keys).difference(result.resurrected_keys),
        "resurrected": result.resurrected_keys,
        "corrected": findings.corrected,
    }
    prefixes: dict[bytes, str] = {}
    named = result.named_keys | findings.named_in_gaps
    for problem, group in groups.items():
        for key in sorted(group):
            holder = findings.withheld.get(key, "")
            yield AffectedKey(
                key=key.decode(errors="backslashreplace"),
                title=_title(key, prefixes),
                problem=problem,
                found_in=names.get(holder, holder),
                named=problem != "resurrected" or key in named,
            )


def _title(key: bytes, prefixes: dict[bytes, str]) -> str:
    """Return the title of a key's Kubernetes object. ``prefixes`` caches the start of the titles in each directory."""
    directory, _, last = key.rpartition(b"/")
    plain = last.decode() if last.isascii() else ""
    if plain and directory in prefixes:
        return prefixes[directory] + plain
    name = keys.parse(key)
    if name and plain and name.title.endswith(f"/{plain}"):
        prefixes[directory] = name.title.removesuffix(plain)
    return name.title if name else ""


def _record_warnings(result: SalvageResult, gaps: list[LostRevisions]) -> Iterator[Reason]:
    if gaps:
        spans = [
            str(gap.first) if gap.first == gap.last else f"{gap.first} to {gap.last or 'the end'}"
            for gap in gaps[:_MAX_RANGES]
        ]
        spans += [f"and {format_count(len(gaps) - _MAX_RANGES, 'more range')}"] if gaps[_MAX_RANGES:] else []
        yield Reason(
            code="salvage-records-lost",
            text=f"records may be lost at these revisions: {', '.join(spans)}; a key that was written only at such a "
            "revision is missing, and may not be among the listed keys; if you have more data dirs or "
            "backups, add them as inputs",
        )
    elif result.missing_keys or result.stale_keys or result.resurrected_keys:
        yield Reason(code="salvage-records-lost", text="records of the listed keys may be lost")
    if result.checksum_mismatch:
        yield Reason(
            code="salvage-values-unverified", text="the input's checksum is wrong, so any value may be altered"
        )
    elif result.unverified_keys:
        text = f"{format_count(len(result.unverified_keys), 'value')} may be altered"
        yield Reason(code="salvage-values-unverified", text=text)
    if result.checksum_unconfirmed:
        text = (
            "the input's checksum cannot be confirmed without its damaged pages, so an altered value may go unnoticed"
        )
        yield Reason(code="salvage-values-unverified", subject="checksum", text=text)


def _tail_warnings(combined: Combined, rebuild_command: str) -> Iterator[Reason]:
    findings = combined.findings
    if omitted := findings.omitted_entries:
        text = (
            f"the snapshot lacks {len(omitted)} of the WAL's entries from {omitted[0]} to {omitted[-1]}, with at most "
            f"{format_count(findings.omitted_writes, 'write')}, because their outcome or revision depends on lost data, "
            "permissions, an alarm or the member that applied them"
        )
        if lost := findings.unreadable_entries:
            text += (
                f"; the WAL is damaged or has a hole: {len(lost)} of those entries cannot be read, starting at {lost[0]}, "
                "so the list of keys is incomplete; add any other copy of the WAL to fill it"
            )
        if findings.applied.undecided:
            text += "; to include writes that etcd may have rejected, salvage again with `--apply-uncertain`"
        if combined.left_for_etcd:
            text += f"; to have etcd replay {len(combined.left_for_etcd)} of the entries, run `{rebuild_command}`"
            text += "" if combined.result.lossless else " and choose the salvaged db"
        yield Reason(code="salvage-entries-omitted", text=text)
    if index := findings.applied.contradicted_by:
        text = (
            f"the last writes may differ from those that clients saw: WAL entry {index} expects a revision that the "
            "replay did not write"
        )
        advice = "compare with any other copy" if findings.applied.replayed_by else f"to check, run `{rebuild_command}`"
        yield Reason(code="salvage-replay-uncertain", text=f"{text}; {advice}")
    if guessed := findings.applied.guessed_keys:
        text = f"{format_count(len(guessed), 'key')} may have a write that etcd rejected, or gave another revision"
        yield Reason(code="salvage-values-unverified", subject="wal", text=text)
    if combined.findings.omitted_auth:
        state = "on" if combined.result.auth_enabled else "OFF"
        text = f"authentication is {state} in the snapshot, but those entries change that setting, users or roles"
        yield Reason(code="salvage-auth-uncertain", subject="wal", text=text)


def _end_warnings(combined: Combined, inputs: Inputs) -> Iterator[Reason]:
    if not combined.base_proven:
        yield Reason(
            code="salvage-end-unknown",
            text="the snapshot may lack later writes, or have writes that a restore discarded; it is based on another "
            "input than the damaged db; that input has every surviving record, but may be from another timeline; "
            "to compare the two, salvage the damaged db alone",
        )
    elif combined.wal_end_lost or combined.result.rolled_back:
        cause = "the db's last commit is unknown"
        if combined.result.committed_revision:
            cause = "the db's last commit seems to be unfinished"
        if combined.wal_end_lost:
            cause = "the end of the WAL is damaged or missing"
        elif combined.cut_short:
            cause = f"the newest records of {', '.join(inputs.dbs[path] for path in combined.cut_short)} are unknown"
        text = f"{cause}, so writes after revision {combined.result.revision} may be lost"
        text += "; add the member's WAL to include them" if combined.result.committed_revision else ""
        yield Reason(code="salvage-end-unknown", text=text)


def _bucket_warnings(result: SalvageResult, *, auth_disabled: bool) -> Iterator[Reason]:
    if auth_disabled or result.auth_enabled is None:
        before = "was on;" if auth_disabled else "may have been on; if it was,"
        yield Reason(
            code="salvage-auth-uncertain",
            text=f"authentication is OFF in the snapshot, but {before} keep clients away after the "
            "restore until you have checked the users and roles and run `etcdctl auth enable`",
        )
    elif result.root_user_lost or not result.auth.exact:
        text = "users or roles may be missing or out of date; after the restore, check them with `etcdctl user list`"
        if result.root_user_lost:
            text += (
                "; root is lost, so nobody could manage them: first add a backup or salvage again with `--disable-auth`"
            )
        yield Reason(code="salvage-auth-uncertain", text=text)
    for name, state in result.buckets.items():
        lacks_leases = name == "lease" and result.lost_leases
        if (lacks_leases or not state.exact) and name not in (*AUTH_BUCKETS, *_REPLACEABLE):
            text = f"the {name} bucket may be incomplete or out of date"
            if lacks_leases:
                text += f"; the keys of {format_count(len(result.lost_leases), 'lost lease')} no longer expire"
            yield Reason(code="salvage-bucket-incomplete", subject=name, text=text)


def _unused(combined: Combined, inputs: Inputs) -> Iterator[tuple[str, str]]:
    """Yield the name and the problem of each input that may hold data that the snapshot lacks."""
    yield from inputs.skipped.items()
    foreign = combined.findings.foreign
    for path, name in inputs.dbs.items():
        if path in combined.unreadable and own_wal(path) not in combined.wal_dirs:
            yield name, combined.unreadable[path]
        elif (revision := combined.revisions.get(path, 0)) > combined.result.revision or str(path) in foreign:
            yield name, f"its history up to revision {revision} is not proven to match; salvage it alone to compare"
    separate = set(combined.wal_dirs) - {own_wal(path) for path in inputs.dbs}
    for path, name in inputs.wal_dirs.items():
        if not path.exists():
            if not separate:
                yield name, "it does not exist; if etcd ran with `--wal-dir`, add that directory"
        elif path not in combined.wal_dirs:
            yield name, combined.unreadable.get(path, "nothing proves that this WAL continues the db")


def _notes(combined: Combined, inputs: Inputs) -> Iterator[str]:
    if combined.base != (first := next(iter(inputs.dbs))):
        yield f"{inputs.dbs[combined.base]} is the base, not {inputs.dbs[first]}: newer, more complete member dbs come first"
    if (committed := combined.result.committed_revision) and not combined.result.gaps:
        yield (
            f"the db's last commit did not finish, as after a power cut; its writes after revision {committed} are "
            "complete, and the snapshot includes them"
        )
    elif combined.result.lacked_records:
        yield "the input came from an earlier salvage, and still lacks the records that it lost"
    elif not combined.result.damage and not combined.result.gaps and not combined.wal_dirs:
        yield "no damaged page was found" + (f" in {inputs.dbs[combined.base]}" if len(inputs.dbs) > 1 else "")
    for path, revision in combined.revisions.items():
        if not (shared := combined.findings.shared[str(path)]):
            yield f"{inputs.dbs[path]} was not used, because nothing proves that it has the same history"
        elif shared < revision and combined.result.gaps:
            yield f"{inputs.dbs[path]} provably has the same history only up to revision {shared}"
    for wal_dir in filter(None, map(own_wal, inputs.dbs)):
        if wal_dir not in inputs.wal_dirs and glob.glob("*.wal", root_dir=wal_dir):
            yield f"a WAL was not read; add {wal_dir} to fill gaps and to include the newest writes"
    if version := combined.findings.applied.replayed_by:
        yield f"etcd {version} replayed the WAL entries after the db, because their outcome could not be predicted"
    if revision := combined.findings.marked_compacted:
        yield f"the snapshot is marked as compacted at revision {revision}, because the history up to it may have gaps"
    if combined.result.auth_enabled:
        yield "authentication is on in the snapshot"
