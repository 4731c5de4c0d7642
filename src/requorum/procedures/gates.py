"""What must hold before a recovery is planned: each gate refuses with what it saw, and with what helps."""

from collections.abc import Sequence

from requorum.errors import NoSource, Refused, Unreachable, UsageError
from requorum.evidence.codes import HOLDS_NOTHING
from requorum.evidence.model import MemberEvidence, Survey, Unknown
from requorum.procedures import ahead, names
from requorum.reasons import Reason
from requorum.shellwords import operand, quote
from requorum.verdict import model
from requorum.verdict.checks import clocks, leftovers, settings
from requorum.verdict.checks.members import certificate_findings, not_seen
from requorum.verdict.cluster.wal_checks import majority
from requorum.verdict.explain import rolled_back
from requorum.verdict.explain.text import loss_text, who_leads
from requorum.verdict.model import Source, Verdict


class NothingToRecover(Refused):
    """a quorum serves"""

    default_code = "nothing-to-recover"


def pass_all(
    survey: Survey, verdict: Verdict, powered_off: Sequence[str], source_id: str = "", without: Sequence[str] = ()
) -> None:
    """Raises Refused at the first gate that a recovery may not pass. ``without``: members in whose place nothing is done.

    A source that the operator names decides what the disks leave undecided; it opens no other gate.
    """
    if verdict.refusal:
        raise Refused(verdict.refusal, code=verdict.refusal_code, hint=verdict.refusal_hint)
    if source_id and verdict.rebuild_refusal:
        raise Refused(verdict.rebuild_refusal, code=verdict.rebuild_refusal_code, hint=verdict.rebuild_hint)
    _gate_living(survey, verdict)
    if verdict.kind == model.UNDECIDED and not source_id:
        raise Refused(
            verdict.summary,
            code="undecided",
            hint="; else ".join(filter(None, (_read_first(survey), how_to_decide(verdict)))),
        )
    why, hint = leftovers.v2_refusal(survey)
    if why and verdict.kind == model.REBUILD and not source_id:
        raise Refused(why, code="v2-keys", hint=hint)
    if not survey.members:
        raise UsageError("no member is named: there is nobody to recover", hint="name the members in the inventory")
    _gate_without(survey, without)
    _gate_configured(survey, without)
    _gate_unsurveyed(survey, verdict, powered_off)


def _read_first(survey: Survey) -> str:
    """What lets the members' files be read that this user, or this inventory, did not find; empty where all were."""
    if any(isinstance(member.db, Unknown) and member.db.code == "denied" for member in survey.members):
        return "type it again as root (sudo; on other hosts: -b): this user may not read the members' files"
    unread = [
        member.config.unknown
        for member in survey.members
        if member.reachable and isinstance(member.config, Unknown) and not_seen(survey, member)
    ]
    return f"mend that first, or the path in the inventory: {unread[0]}" if unread else ""


def how_to_decide(verdict: Verdict) -> str:
    """What to type where the disks do not tell which of them is right."""
    if not verdict.sources:
        return "a snapshot can be given: --snapshot FILE --source 'snapshot FILE'; what the disks hold beyond it is given up then"
    known = "; ".join(
        f"{source.id} ({'' if source.revision_exact else 'at most '}revision {source.revision})"
        for source in verdict.sources
    )
    return (
        f"only you can tell which is right: --source ID (known: {known}), or --snapshot FILE --source 'snapshot FILE'; "
        f"what only the others hold is given up then"
    )


def living(survey: Survey) -> tuple[str, ...]:
    """The members that answer with a leader: they serve, whatever the disks say of their quorum."""
    return tuple(member.name for member in survey.members if member.status and member.status.leader)


def fence_first(verdict: Verdict) -> str:
    """What the operator types who gives up what lives: it is not for a recovery to decide."""
    return (
        f"if what it serves is to be given up all the same: requorum fence stops it (unattended: --yes --confirm "
        f"{quote(verdict.cluster)}), then plan again"
    )


def _gate_living(survey: Survey, verdict: Verdict) -> None:
    """Nothing that lives is stopped by a recovery: that takes a word of its own (``requorum fence``)."""
    alive = living(survey)
    kept = [why for member in survey.members if (why := ahead.why(survey, member))]
    if alive and kept:
        raise Refused(
            f"{', '.join(alive)} {'serves' if len(alive) == 1 else 'serve'}, but {'; '.join(kept)}",
            code="stopped-disk-ahead",
            hint=f"you decide which side is right: nothing is replaced or restored before that; {fence_first(verdict)}: "
            f"every disk is read in full then",
        )
    if verdict.kind in (model.HEALTHY, model.REPLACE_MEMBERS):
        raise NothingToRecover(f"nothing to recover: {verdict.summary}", hint=_instead(survey, verdict))
    if alive:
        raise Refused(
            f"{who_leads(alive)}: a recovery stops nothing that lives ({verdict.summary})",
            code="cluster-live",
            hint=f"look at what it serves: requorum check; {fence_first(verdict)}",
        )


def _instead(survey: Survey, verdict: Verdict) -> str:
    """What to type instead of a recovery, while quorum holds."""
    words = f"a restore would throw away what the live members hold: {fence_first(verdict)}"
    if verdict.kind != model.REPLACE_MEMBERS:
        return words
    ill = [
        member
        for member in survey.members
        if not (member.status and member.status.leader) and not not_seen(survey, member)
    ]
    if not ill:
        return words
    typed = "; ".join(f"requorum member replace {operand(member.name)}" for member in ill)
    return f"where one does not come up again, type: {typed}; {words}"


def one_disk_each(survey: Survey) -> None:
    """Raises Refused where two members' data dirs are one: a rebuild gives each a dir of its own."""
    seen: dict[str, MemberEvidence] = {}
    for member in survey.members:
        other = next((seen[file] for file in member.disk if file in seen), None)
        if other is not None:
            raise Refused(
                f"{other.name} and {member.name} have one data dir: {other.data_dir} and {member.data_dir} lead to the same "
                f"files",
                code="shared-data-dir",
                hint="give one of them a data dir of its own in its configuration (an empty one will do), then plan again",
            )
        seen |= dict.fromkeys(member.disk, member)


def _gate_without(survey: Survey, without: Sequence[str]) -> None:
    """Members that are not fenced must not be able to do anything without the others."""
    if without and len(without) >= majority(len(survey.members)):
        raise Refused(
            f"without {', '.join(without)} too few members are left: nothing would keep those from forming a cluster of "
            f"their own",
            code="too-few-members",
            hint="name fewer with --without, and mend the disks of the rest first",
        )
    for member in survey.members:
        if member.name in without and member.known_process and member.known_process.running:
            raise Refused(
                f"{member.name}'s etcd runs, and nothing would stop it (--without {quote(member.name)})",
                code="member-running",
                hint="stop it by hand, then plan again",
            )


def _gate_configured(survey: Survey, without: Sequence[str]) -> None:
    """Every member must be known well enough to be fenced and started, an empty one too."""
    silent = {host.name: host.unreachable for host in survey.hosts if host.unreachable}
    for member in survey.members:
        if not member.reachable:
            raise Refused(
                f"{member.host} cannot be reached, and {member.name} may be alive there: it could form a cluster of its "
                f"own ({silent.get(member.host) or 'no answer'})",
                code="member-unreachable",
                hint=f"bring it back (--wait 10m waits for it), or, if it is certainly off: --powered-off {quote(member.host)}",
            )
        if isinstance(member.config, Unknown):
            raise Refused(
                f"{member.name}: {member.config.unknown}",
                code="config-unknown",
                hint="put its configuration right (its disk may be empty), or, where it is no member: requorum.yaml without it",
            )
        if isinstance(member.deployment, Unknown):
            raise Refused(
                f"{member.name}: {member.deployment.unknown}",
                code="deployment-unknown",
                hint="describe it in an inventory",
            )
        if isinstance(member.place, Unknown):
            raise Refused(
                f"{member.name}: {member.place.unknown}", code="layout-unknown", hint="put that right, then plan again"
            )
        if member.name in without:
            continue
        if member.place.obstacle:
            read = "" if member.wal is None else ", its disk is read and counts all the same"
            on = f"; or go on with the others{read}: --without {quote(member.name)}"
            enough = len(without) + 1 < majority(len(survey.members))
            raise Refused(
                f"{member.name}: {member.place.obstacle}",
                code="layout-obstacle",
                hint=f"{member.place.remedy}{on if enough else ''}",
            )
        if own := [name for name in member.unresolved if name in settings.reached_at(survey)]:
            raise Refused(
                f"{member.host}: {', '.join(own)} does not resolve there: the members could not find each other",
                code="unresolved-name",
                hint="let the names resolve on the hosts first (/etc/hosts, or the name server): it changes no data",
            )
        for finding in certificate_findings(member, clocks.suspected_error(survey, member.host)):
            if finding.level == "danger":
                raise Refused(
                    f"{member.host}: {finding.text}; etcd could not serve after a recovery",
                    code="certificate-invalid",
                    hint="renew it, or put the clock right, first: it changes no data",
                )


def _gate_unsurveyed(survey: Survey, verdict: Verdict, powered_off: Sequence[str]) -> None:
    """Members that were not surveyed and fenced could still form a quorum among themselves."""
    if voters := [name for name in verdict.unsurveyed if name not in powered_off]:
        known = names.of_survey(survey)
        labels = [known.label(voter) for voter in voters]
        urls = ", ".join(url for node in known.nodes if set(node.voters) & set(voters) for url in node.peer_urls)
        options = " ".join(f"--powered-off {quote(label)}" for label in labels)
        raise Refused(
            f"{', '.join(labels)} voted in this cluster and was not surveyed: it could be alive, and could form a cluster "
            f"of its own",
            code="member-not-surveyed",
            hint=f"add its host to the inventory{f' (peer URL {urls})' if urls else ''}, or, if it is certainly off: {options}",
        )


def choose(survey: Survey, verdict: Verdict, source_id: str, powered_off: Sequence[str] = ()) -> Source:
    """The best source, or the one that was named; where there is none NoSource, or what kept it from being read."""
    if not verdict.sources:
        gate_no_source(survey, verdict, powered_off)
    if not source_id:
        return verdict.sources[0]
    for source in verdict.sources:
        if source_id == source.id:
            return source
    known = "; ".join(source.id for source in verdict.sources)
    raise UsageError(f"there is no source {source_id!r}", hint=f"known: {known}")


def gate_no_source(survey: Survey, verdict: Verdict, powered_off: Sequence[str] = ()) -> None:
    """Raises what fits where there is no source: NoSource only where everything was read."""
    refused = [finding.text for finding in verdict.findings if finding.code == "snapshot-other-cluster"]
    if refused:
        raise Refused(
            f"the snapshot is {refused[0]}", code="snapshot-other-cluster", hint="give a snapshot of this cluster"
        )
    off = [*powered_off, *(member.name for member in survey.members if not member.reachable)]
    if off:
        raise Unreachable(
            f"nothing that was read can be rebuilt from, and the disks of {', '.join(dict.fromkeys(off))} were not read",
            hint="bring one of these hosts back, even without its etcd, and plan again; or give a snapshot: --snapshot FILE",
            changed="nothing was changed",
        )
    unread = unread_parts(survey)
    if unread:
        raise Refused(
            f"nothing that could be read can be rebuilt from; not read was: {'; '.join(unread)}",
            code="disks-not-read",
            hint="keep these disks as they are; make them readable (run as root, copy them off a failing disk) and plan "
            "again, or give a snapshot: --snapshot FILE",
            changed="nothing was changed",
        )
    bad = [
        f"{finding.subject}: {finding.text}"
        for finding in verdict.findings
        if finding.code in ("snapshot-unreadable", "snapshot-damaged")
    ]
    raise NoSource("; ".join([verdict.summary, *bad]), hint="look for another snapshot: --snapshot FILE")


def unread_parts(survey: Survey) -> tuple[str, ...]:
    """What is on the disks and could not be read, or not in full: permissions, errors of the disk, damage. A file that was
    given as a snapshot and is none was read."""
    out = []
    for member in survey.members:
        for part, evidence in (("db", member.db), ("log", member.log)):
            if isinstance(evidence, Unknown):
                if evidence.code not in HOLDS_NOTHING:
                    out.append(f"{member.name}'s {part} ({evidence.unknown})")
            elif evidence.faults:
                out.append(f"{member.name}'s {part} ({evidence.faults[0].detail})")
    out += [
        f"{snapshot.path} ({snapshot.db.unknown})"
        for snapshot in survey.snapshots
        if isinstance(snapshot.db, Unknown) and snapshot.db.code not in (*HOLDS_NOTHING, "invalid")
    ]
    return tuple(out)


def chosen_against(verdict: Verdict, source: Source) -> tuple[Reason, ...]:
    """What it means that the operator named a source: warnings, where it is not what the disks would have chosen."""
    out = []
    if verdict.kind == model.UNDECIDED:
        out.append(
            Reason(
                code="source-chosen-undecided",
                subject=source.id,
                text=f"the disks do not tell which of them is right: you chose {source.id}, and what only the others hold is "
                f"given up ({verdict.summary})",
            )
        )
    best = verdict.sources[0]
    if verdict.kind == model.START_AS_IS and verdict.start is not None:
        out.append(
            Reason(
                code="source-chosen-over-start",
                subject=source.id,
                text=f"you chose to rebuild from {source.id}, which comes to revision {source.revision}: a start as is would "
                f"keep the cluster as it was, at revision {verdict.start.revision} or later",
            )
        )
    elif best.id != source.id:
        out.append(
            Reason(
                code="source-chosen-over-best",
                subject=source.id,
                text=f"you chose {source.id}, which comes to revision {source.revision}: {best.id} would come to revision "
                f"{best.revision} ({loss_text(best.loss)}{rolled_back.exception(verdict.rolled_back_writes)})",
            )
        )
    return tuple(out)
