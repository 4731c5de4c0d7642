"""Let a real etcd replay the WAL entries whose outcome a salvage could only predict."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from requorum.etcd import messages
from requorum.etcd.mvcc import dbfile
from requorum.etcd.replay import auth_bypass, matching, requests, simulate
from requorum.features.salvage.combine import Combined, combine
from requorum.features.salvage.repair import tail
from requorum.features.salvage.repair.passes import WAL_TAIL
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.runs.workbench import build


def can_settle(predicted: Combined) -> bool:
    """Return whether a salvage lost nothing, but is in doubt about entries that etcd can replay."""
    findings = predicted.findings
    in_doubt = bool(findings.omitted_entries or findings.applied.contradicted_by)
    all_replayable = len(predicted.left_for_etcd) == len(findings.omitted_entries)
    # Without authentication, etcd would apply the writes that it denied.
    return in_doubt and all_replayable and predicted.result.exact and not findings.auth_disabled


def settle(
    predicted: Combined, salvage_again: Callable[[Path], Combined], target: Path, binaries: Binaries
) -> Combined | None:
    """Replace the snapshot ``target`` with the result of etcd's replay, and return the new outcome.

    ``salvage_again`` writes the same db without the entries after it. Return None, and leave ``target`` as it is, if
    a replay may not repeat what clients saw. Raises RequorumError or OSError.
    """
    before, replayed = target.with_name("before.db"), target.with_name("replayed.db")
    base = salvage_again(before)
    entries, start = base.left_for_etcd, base.result.revision
    if not entries or auth_bypass.first_deletion(entries, dbfile.read_facts(str(before))):
        return None
    part = build.write_entries(target.with_name("entries"), tuple(map(messages.encode_entry, entries)))
    highest = start + len(simulate.possible_writes(entries))
    recipe = build.Recipe(
        db=str(before),
        parts=(part,),
        revision=highest,
        exact=False,
        saved_snapshot=True,
        lacks_records=base.result.lacked_records,
    )
    build.build(recipe, replayed, target.with_name("workbench"), binaries)
    before.unlink()
    facts = dbfile.read_facts(str(replayed))
    added = [written for written in matching.records_newest_first(facts) if written.revision > start]
    objection = 0
    # etcd's answer settles a wrong prediction. It does not show what the member that answered a client did.
    if predicted.left_for_etcd and facts.compact_revision <= start:
        depends_on_member = isinstance(requests.request_or_undecodable(predicted.left_for_etcd[0]), requests.Txn)
        puts = {(written.record.key, written.revision) for written in added if not written.deleted}
        objection = simulate.first_contradicting(entries, start, puts, strict=depends_on_member)
    final = combine([replayed], [], target, mark_losses=True).result
    result = replace(
        final,
        consistent_index=entries[-1].index,
        records={**base.result.records, WAL_TAIL: len(added)},
        damage=base.result.damage,
        rolled_back=predicted.result.rolled_back
        and (base.wal_end_lost or not base.base_proven or bool(base.cut_short)),
        checksum_unconfirmed=base.result.checksum_unconfirmed,
    )
    applied = tail.Tail(entries[-1].index, contradicted_by=objection, replayed_by=binaries.version)
    return replace(base, result=result, findings=replace(base.findings, applied=applied), left_for_etcd=())
