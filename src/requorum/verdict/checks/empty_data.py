"""Tell a cluster that has lost its data from one that never had any.

etcd creates an empty db and WAL whenever it starts without its files, and they pass every check. A count of lost writes
then finds none, because the files that had them are gone.

Invariant: empty data is started or installed without a question only if the WALs prove that the cluster has had no
write since it was created, and nothing else shows earlier data.
"""

from collections.abc import Iterator, Sequence

from requorum.base.messages.phrases import join_names
from requorum.survey.evidence.leftovers import STRAY_WAL
from requorum.survey.evidence.model import MemberEvidence, Survey, known
from requorum.survey.evidence.timelines import highest_revision, max_writes_from
from requorum.verdict.checks import leftovers
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.model import EMPTY_REVISION, Finding, Loss, Source
from requorum.verdict.rules import TimelineState


def are_empty(members: Sequence[MemberEvidence]) -> bool:
    """Return whether some of the members have a db or a WAL, and none of those files may have a write."""
    return any(member.readable_db or member.known_log for member in members) and not any(map(_may_have_writes, members))


def _may_have_writes(member: MemberEvidence) -> bool:
    if member.known_around and member.known_around.v2_keys:  # they add no revision
        return True
    db, wal = member.sound_db, member.known_log
    if db is not None:
        return db.revision > EMPTY_REVISION or (highest_revision(member) > EMPTY_REVISION and not (wal and wal.blank))
    if wal is not None and wal.last_index:
        continues_a_db = wal.restored_at != 0
        return not wal.blank and (continues_a_db or max_writes_from(wal, 1) > 0)
    return member.readable_db is not None


def doubt(survey: Survey, has_backup: bool) -> Doubt | None:
    """Return why empty disks cannot bound a loss, or None if nothing shows that the cluster had data."""
    signs = [*_signs_of_data(survey), *(["a backup has data"] if has_backup else [])]
    return Reason("disks-empty", f"the disks have no data, but {signs[0]}") if signs else None


def needs_consent(survey: Survey, sources: Sequence[Source], start_loss: Loss | None) -> bool:
    """Return whether a recovery would leave the cluster empty, although it may have had data.

    ``start_loss`` is the loss if the members start as is, or None if they cannot.
    """
    loss = start_loss or (sources[0].loss if sources else None)
    if loss is None or not loss.empty or leftovers.describe_v2_keys(survey):  # v2 keys have a refusal of their own
        return False
    return not loss.proven_none or any(_signs_of_data(survey)) or not all(source.loss.empty for source in sources)


def question(survey: Survey, sources: Sequence[Source], *, all_read: bool) -> Reason[TimelineState]:
    """Say what became of the data. It is called gone only if every disk, leftover file and store was read."""
    names = [member.name for member in survey.members if are_empty([member])]
    empty = f"the db is empty on {join_names(names)}" if names else "the best source is empty"
    if with_data := [source.id for source in sources if not source.loss.empty]:
        return Reason("empty", f"{empty}, but {with_data[0]} has data")
    if sign := next(_signs_of_data(survey), ""):
        evidence = f"{empty}, but {sign}"
    elif bare := [member.name for member in survey.members if member.has_no_files]:
        evidence = f"{empty}, and etcd's files are missing on {join_names(bare)}"
    else:
        evidence = f"{empty}, and the WALs do not prove that the cluster is new"
    if not all_read or any(_other_data(survey)):
        return Reason("empty", f"no data was found so far: {evidence}; other files or a backup may still have it")
    return Reason("empty", f"the data is gone: {evidence}; only a backup can bring it back")


def findings(survey: Survey) -> list[Finding]:
    """Return a danger if the cluster serves no data, although a record shows that it had some.

    Backups, leftover directories and ``--seen-revision`` have findings of their own.
    """
    serving = [member.known_live for member in survey.members if member.known_live and member.known_live.leader]
    if not serving or any(status.revision != EMPTY_REVISION for status in serving) or not are_empty(survey.members):
        return []
    if not (sign := next(_records_of_data(survey), "")):
        return []
    return [Finding(code="cluster-empty", level="danger", subject="cluster", text=f"etcd serves no data, but {sign}")]


def _signs_of_data(survey: Survey) -> Iterator[str]:
    """Yield each sign that the cluster had data, the most telling one first."""
    if survey.seen_revision > EMPTY_REVISION:
        yield f"clients have seen revision {survey.seen_revision}"
    if (backup := survey.stores.missed or survey.stores.newest) and backup.revision > EMPTY_REVISION:
        yield f"backup {backup.path} is at revision {backup.revision}"
    yield from _other_data(survey)
    record = shutdown_record.active_record(survey.members)
    if record and record.revision <= EMPTY_REVISION:
        return  # the cluster was seen to be empty when it was shut down, which is later than the signs below
    yield from _records_of_data(survey)
    wals = {member.name: member.known_log for member in survey.members if member.known_log}
    # A member may also join a cluster that is really empty. An initial member's WAL then shows that.
    if wals and all(wal.born_term > 1 for wal in wals.values()):
        yield f"{join_names(wals)} started without files and joined a cluster that already existed"
    if hosts := [host.name for host in survey.hosts if host.has_api_server]:
        yield f"there is a Kubernetes API server on {join_names(hosts)}, and Kubernetes never leaves etcd empty"


def _records_of_data(survey: Survey) -> Iterator[str]:
    """Yield what was recorded outside the data dirs while the cluster still had its files."""
    for member in survey.members:
        if member.checked_revision > EMPTY_REVISION:
            yield f"an earlier `requorum check` saw revision {member.checked_revision}"
        for record in (known(member.power_off), known(member.power_off_here)):
            if record and record.revision > EMPTY_REVISION:
                yield f"the cluster was at revision {record.revision} when it was last shut down"
    for member in survey.members:
        # A replaced member also starts twice without files, but it does not bootstrap the cluster.
        if (
            member.known_around
            and member.known_around.written.began_again
            and member.known_log
            and member.known_log.born_term == 1
        ):
            yield f"{member.name}'s server log shows that etcd ran before, with files that are gone"


def _other_data(survey: Survey) -> Iterator[str]:
    """Yield the files on the hosts that have, or may have, some of the cluster's data."""
    for member in survey.members:
        if _may_have_writes(member):
            yield f"{member.name}'s files may have writes"
        if (found := member.known_around) is None:
            continue
        if found.held:
            yield f"etcd on {member.name} still has files open that were moved or deleted"
        for directory in found.folders:
            may_have_writes = directory.revision > EMPTY_REVISION or directory.last_index > directory.consistent_index
            if may_have_writes and not leftovers.is_neighbor_cluster(survey, directory):
                yield f"{member.name} has earlier etcd files in {directory.origin or directory.path}"
        for file in found.files:
            if file.revision > EMPTY_REVISION or file.kind == STRAY_WAL:
                yield f"{member.name} has the earlier etcd file {file.path}"
        for run in found.runs:
            if run.holds and run.source_revision > EMPTY_REVISION:
                yield f"run {run.run} has set data aside on {member.name}"
