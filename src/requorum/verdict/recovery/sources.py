"""What the cluster can be rebuilt from, and how many writes each choice would lose (:mod:`requorum.verdict.loss.baseline`)."""

from collections.abc import Mapping
from dataclasses import replace

from requorum.evidence.model import DbEvidence, MemberEvidence, MergedLog, ReplayResult, Survey
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason, text_of
from requorum.verdict.loss.baseline import LossBaseline, Point, loss_of, point_on, shared_to
from requorum.verdict.loss.incarnations import another_term, of_another_life
from requorum.verdict.loss.proof_gaps import own_words
from requorum.verdict.model import BARE_DB, MERGED_LOG, OWN_LOG, SNAPSHOT, Finding, Loss, Source
from requorum.verdict.recovery.revision_bump import BLIND_BUMP, bump_for, past_earlier_bumps
from requorum.verdict.recovery.snapshots import from_snapshots

_ORDER = {OWN_LOG: 0, MERGED_LOG: 1, BARE_DB: 2, SNAPSHOT: 3}


def ranked(
    survey: Survey, cluster: ClusterView, together: tuple[MergedLog, ...], newest: LossBaseline
) -> tuple[tuple[Source, ...], tuple[Finding, ...]]:
    """All sources, the one that loses least first; ties go to what is proven, then to the plainer kind."""
    findings: list[Finding] = []
    sources = [source for member in cluster.counted for source in _of_member(member, newest, cluster)]
    sources = [_on_altered(source, cluster) for source in sources]
    least = min((loss_order(source.loss) for source in sources), default=None)
    merged = [_on_altered(_of_merged(merged, newest, cluster), cluster) for merged in together]
    sources += [source for source in merged if least is None or loss_order(source.loss) < least]
    if not sources and newest.log is not None:
        # The db of a removed member is what the cluster's log wrote, record by record, as far as it goes.
        sources = [source for member in cluster.removed for source in _of_member(member, newest, cluster)]
    ahead, lacking, unconfirmed, saved = from_snapshots(survey, newest, cluster, findings)
    if newest.log is not None and own_words(cluster, "index")[0] > newest.last:
        findings.append(Finding(code="commit-ahead", level="danger", subject="cluster", text=text_of(newest.unproven)))
    wrote, who = own_words(cluster, "revision")
    seen = max(survey.seen_revision, wrote)
    if seen > newest.reached + ahead:
        short, ends = seen - newest.reached, "may end up to" if newest.maybe_denied else "ends"
        by = f" ({who} says so)" if wrote > survey.seen_revision else ""
        text = f"revision {seen} was served{by}, and the history that is followed {ends} {short} before it"
        why: Doubt = Reason("revision-ahead", text)
        sources = [_less(source, max(short, lacking), why) for source in sources]
        saved = [
            _less(source, min(seen - source.revision, short), why) if source.revision < seen else source
            for source in saved
        ]
        findings.append(Finding(code="revision-ahead", level="danger", subject="cluster", text=text))
    elif ahead:
        text = f"a snapshot is {ahead} revisions ahead of every disk: the disks went back in time"
        if newest.maybe_denied:
            text = f"a snapshot has later entries than every disk, with up to {ahead} revisions"
        why = Reason("snapshot-ahead", text)
        beside = max((aside.writes for aside in newest.beside), default=0)  # counted already
        sources = [_less(source, max(lacking - beside, 0), why) for source in sources]
        top = max(source.revision for source in saved if not source.last_resort)
        # A snapshot that is itself ahead of the disks already has some of what they lack.
        more = [lacking if one.revision <= newest.point.revision else min(top - one.revision, lacking) for one in saved]
        saved = [_less(one, count, why) if one.revision < top else one for one, count in zip(saved, more, strict=True)]
    if unconfirmed > lacking:
        text = f"a snapshot has {unconfirmed} writes that no db confirms, and a disk was emptied or rolled back"
        why = Reason("snapshot-unconfirmed", text)
        sources, saved = ([_less(source, unconfirmed - lacking, why) for source in some] for some in (sources, saved))
    held, cut = newest.cut
    if cut:
        sources, saved = (
            [_less(source, max(held - source.revision, 0), cut) for source in some] for some in (sources, saved)
        )
        findings.append(Finding(code="db-ahead-of-repair", level="danger", subject="cluster", text=cut.text))
    lives = of_another_life(cluster, newest)
    sources = [_beside_others(source, lives) for source in (*sources, *saved)]
    sources += [
        last_resort(
            member,
            Reason("db-contradicted", f"its db contradicts what is checked: {cluster.db_checks.refuted[member.name]}"),
        )
        for member in cluster.counted
        if member.name in cluster.db_checks.refuted and member.readable_db
    ]
    sources.sort(key=lambda source: _rank(source, source.member in cluster.db_checks.contradicted))
    if newest.apart:
        sources = [replace(source, loss=_apart(source.loss, newest.apart), bump=BLIND_BUMP) for source in sources]
    return tuple(past_earlier_bumps(source, newest) for source in sources), tuple(findings)


def _apart(loss: Loss, why: Doubt) -> Loss:
    """A loss beside a disk that may hold acknowledged writes of its own: nobody knows how many."""
    return loss.unbounded(why) if loss.known else loss


def _less(source: Source, more: int, why: Doubt) -> Source:
    """A source that loses so many writes more than the disks themselves tell."""
    loss = source.loss
    if loss.known:
        loss = replace(loss, at_most=loss.at_most + more, exact=False, why=(*loss.why, why.text))
    return replace(source, loss=loss.doubted(why), bump=BLIND_BUMP)


def last_resort(member: MemberEvidence, why: Doubt) -> Source:
    """A member's db that does not count, for when nothing else is left."""
    return replace(_bare(member, Loss.unknown(why), BLIND_BUMP), last_resort=True)


def _on_altered(source: Source, cluster: ClusterView) -> Source:
    """A source that is built on a db in which some record is another than was written: guards that are replayed onto it may
    go another way, so nobody knows what it comes to."""
    why = cluster.db_checks.altered.get(source.member, "") if source.db and source.member else ""
    if not why:
        return source
    return replace(
        source,
        loss=replace(Loss.unknown(Reason("db-altered", why)), why=(f"{source.member}'s db: {why}",)),
        revision_exact=False,
        bump=BLIND_BUMP,
        last_resort=True,
    )


def _beside_others(source: Source, lives: Mapping[str, str]) -> Source:
    """A source whose loss is not proven, beside dbs of another life: nothing is promised against a disk by what is only the
    best of the rest."""
    loss = source.loss
    mine = source.member if source.db else ""
    why = next((why for name, why in lives.items() if name != mine), lives.get(mine, ""))
    if not why or not loss.known or not loss.unproven:
        return source
    unknown = loss.unbounded(Reason("db-other-incarnation", why))
    return replace(source, loss=unknown, bump=BLIND_BUMP)


def loss_order(loss: Loss) -> tuple[bool, int, bool, bool]:
    """Less is better: a known bound, a small one, a proven one, an exact one."""
    return not loss.known, loss.at_most, bool(loss.unproven), not loss.exact


def _rank(source: Source, contradicted: bool) -> tuple[object, ...]:
    """Less is better. Where no loss is known, the revision is all there is to go by; of two that come to
    the same entry, the one whose db nothing contradicts."""
    blind = 0 if source.loss.known else -source.revision
    return (
        *loss_order(source.loss),
        blind,
        _ORDER[source.kind],
        -source.to_term,
        -source.to_index,
        contradicted,
        source.id,
    )


def counting(survey: Survey, cluster: ClusterView) -> tuple[MergedLog, ...]:
    """The merged logs that are of this cluster, and whose dbs count."""
    return tuple(merged for merged in survey.merged if _counts(merged, cluster))


def _counts(merged: MergedLog, cluster: ClusterView) -> bool:
    names = {member.name for member in (*cluster.counted, *cluster.removed)}
    follows = next((member for member in cluster.counted if member.name == merged.follows), None)
    return follows is not None and (not merged.base or merged.base in names - set(cluster.diverged))


def _of_member(member: MemberEvidence, newest: LossBaseline, cluster: ClusterView) -> list[Source]:
    db = member.db
    if not isinstance(db, DbEvidence) or not db.sound or member.name in cluster.diverged:
        return []
    stands = Point(index=db.applied_index, revision=db.revision, doubts=())
    loss = loss_of(stands, db.applied_index, newest)
    if why := another_term(member, newest):
        loss = Loss.unknown(Reason("db-other-incarnation", why))
    elif member.name in cluster.db_checks.forced and cluster.db_checks.apart:
        loss = Loss.unknown(cluster.db_checks.apart)
    bare = _bare(member, loss, bump_for(loss, db.applied_index, newest, cluster))
    tail = member.tail
    if not isinstance(tail, ReplayResult) or tail.to_index <= tail.from_index:
        return [bare]
    shared = shared_to(member, newest, tail.to_index)
    loss = loss_of(point_on(tail, db, shared), shared, newest)
    if shared < tail.to_index:
        loss = replace(loss, why=(*loss.why, f"behind entry {shared} its log is another than the highest one"))
    own = replace(
        bare,
        id=f"{member.name}: db + own log",
        kind="own log",
        wal_dir=member.wal.wal_dir if member.wal else member.wal_dir,
        from_index=tail.from_index,
        to_index=tail.to_index,
        to_term=tail.to_term,
        revision=tail.revision,
        revision_exact=not tail.doubts,
        loss=loss,
        bump=bump_for(loss, db.applied_index, newest, cluster),
    )
    return [own, bare]


def _bare(member: MemberEvidence, loss: Loss, bump: int) -> Source:
    """A member's db alone."""
    db = member.db
    assert isinstance(db, DbEvidence)
    return Source(
        id=f"{member.name}: bare db",
        kind="bare db",
        member=member.name,
        host=member.host,
        db=db.path,
        modified=db.modified,
        wal_dir=member.wal_dir,
        from_index=db.applied_index,
        to_index=db.applied_index,
        to_term=db.term,
        revision=db.revision,
        revision_exact=True,
        saved_snapshot=db.saved_snapshot,
        loss=loss,
        bump=bump,
        alarms=db.alarms,
    )


def _of_merged(merged: MergedLog, newest: LossBaseline, cluster: ClusterView) -> Source:
    tail = merged.tail
    base = next((member for member in (*cluster.counted, *cluster.removed) if member.name == merged.base), None)
    lies = base or next(member for member in cluster.counted if member.name == merged.follows)
    db = base.readable_db if base is not None and base.readable_db else None
    end = Point(index=tail.to_index, revision=tail.revision, doubts=tail.doubts, least=db.revision if db else 0)
    loss = loss_of(end, tail.to_index, newest)
    doubtful = [piece for piece in merged.pieces if not piece.proven]
    if doubtful:
        piece = doubtful[0]
        where = f"entry {piece.first}" if piece.first == piece.last else f"entries {piece.first} to {piece.last}"
        why = (
            f"{where} are {piece.member}'s: {piece.why}"
            if piece.first != piece.last
            else f"{where} is {piece.member}'s: {piece.why}"
        )
        loss = replace(loss, exact=False).doubted(Reason("merge-unproven", why))
    return Source(
        id=_name_of(merged),
        kind="merged log",
        member=lies.name,
        host=lies.host,
        db=db.path if db else "",
        modified=db.modified if db else "",
        wal_dir=lies.wal_dir,
        from_index=tail.from_index,
        to_index=tail.to_index,
        to_term=tail.to_term,
        revision=tail.revision,
        revision_exact=not tail.doubts,
        saved_snapshot=db.saved_snapshot if db else False,
        loss=loss,
        bump=bump_for(loss, db.consistent_index if db else 0, newest, cluster),
        alarms=db.alarms if db else (),
        pieces=merged.pieces,
    )


def _name_of(merged: MergedLog) -> str:
    if merged.base:
        return f"merged log on {merged.base}'s db"
    whose = {piece.member for piece in merged.pieces}
    return f"{whose.pop()}: log from its first entry" if len(whose) == 1 else "merged log from its first entry"
