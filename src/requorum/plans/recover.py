"""Plan a recovery, which either starts the members on their existing data or rebuilds the cluster."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from requorum.base.messages.reasons import Reason, add_warnings, reasons_of, with_warnings
from requorum.base.shell.shellwords import operand
from requorum.etcd.versions import parse
from requorum.plans import authentication, gates, names, purposes, stored_backups
from requorum.plans.choices import NO_EXCLUSIONS, Exclusions
from requorum.plans.model import Plan, PlanMember
from requorum.plans.outlines import REBUILD as REBUILD
from requorum.plans.outlines import START as START
from requorum.plans.outlines import hosts_with_images as hosts_with_images
from requorum.plans.outlines import with_phases as with_phases
from requorum.plans.planning import new_plan
from requorum.plans.planning import planned_member as planned_member
from requorum.survey.evidence.model import Deployment, DiskLayout, MemberEvidence, Peer, Survey, Unknown, held_by
from requorum.survey.evidence.timelines import DRILL_SUFFIX, TOKEN_PREFIX
from requorum.verdict import model
from requorum.verdict.checks import leftovers, versions
from requorum.verdict.cluster.identity import identify_members, recorded_peers
from requorum.verdict.cluster.wal_checks import majority
from requorum.verdict.explain import rolled_back, salvage
from requorum.verdict.explain.text import describe_kept_until
from requorum.verdict.loss.quorum_proof import start_loss
from requorum.verdict.model import Source, StartAsIs, Verdict

ONE_HOST_AT_A_TIME = ". Power on and replace one host at a time, or the old members can form a second cluster"
QUOTA_NOTE = (
    "a db has reached its quota, so etcd rejects all writes. Once the members are serving, requorum compacts "
    "and defragments their dbs. If that does not free enough space, it raises the quota"
)


@leftovers.mention_unfinished_runs
def make_plan(
    survey: Survey,
    verdict: Verdict,
    *,
    run: str,
    bin_dir: str,
    exclusions: Exclusions = NO_EXCLUSIONS,
    source_id: str = "",
    named: bool | None = None,
    holding_run_id: str = "",
) -> Plan:
    """Return the recovery plan for a verdict.

    - ``source_id``: the source to rebuild from, instead of following the verdict.
    - ``named``: whether the operator chose that source. Defaults to True if ``source_id`` is given.
    - ``holding_run_id``: the ID of an earlier run whose unfinished rollback left the members fenced. Such members are
      always rebuilt, never started as is.

    Raises Refused if a safety check fails, and NoSource if there is nothing to rebuild from.
    """
    holding_run_id = holding_run_id or holding_run(member.deployment for member in survey.members)
    holding_run_id = holding_run_id if verdict.kind == model.START_AS_IS else ""
    if holding_run_id and not source_id:
        gates.check_all(survey, replace(verdict, kind=model.REBUILD, refusal_hint=verdict.advice), exclusions)
        source_id, named = gates.choose_source(survey, verdict, "", exclusions).id, False
    gates.check_all(survey, verdict, exclusions, source_id)
    as_is = verdict.kind == model.START_AS_IS and not source_id
    source = None if as_is else gates.choose_source(survey, verdict, source_id, exclusions)
    plan = plan_from_source(survey, verdict, source, run=run, bin_dir=bin_dir, exclusions=exclusions)
    if source and (bool(source_id) if named is None else named):
        warnings = (*gates.source_choice_warnings(verdict, source), *reasons_of(plan))
        plan = with_warnings(replace(plan, named=True), warnings)
    if holding_run_id:
        text = (
            f"run {holding_run_id} is only partly rolled back, so the members will be rebuilt with a new "
            "cluster ID instead of being started as is. If the cluster kept its ID, a member that was not "
            "rolled back could rejoin with different data"
        )
        plan = replace(plan, summary=f"rebuild from {source_id}")
        plan = add_warnings(plan, Reason(code="rebuilt-after-rollback", text=text))
    return plan


def plan_from_source(
    survey: Survey,
    verdict: Verdict,
    source: Source | None,
    *,
    run: str,
    bin_dir: str,
    exclusions: Exclusions,
) -> Plan:
    """Plan a rebuild from ``source``, or a start as is if it is None. The caller must have run the safety checks."""
    only_read = tuple(
        planned_member(member, "leave fenced", _exclusion_reason(member), survey, bin_dir, run)
        for member in survey.members
        if member.name in exclusions.without
    )
    unsurveyed = _unsurveyed_labels(survey, verdict)
    survey = replace(
        survey, members=tuple(member for member in survey.members if member.name not in exclusions.without)
    )
    if source is None:
        plan = _start_plan(survey, verdict, run, bin_dir, exclusions, unsurveyed)
    else:
        gates.require_separate_data_dirs(survey)
        plan = _rebuild_plan(survey, verdict, source, run, bin_dir, exclusions, unsurveyed)
    warnings = tuple(
        Reason(
            code="member-excluded",
            subject=member.name,
            text=f"{member.name} is excluded from the recovery ({member.why}); once it is repaired, run "
            f"`requorum member replace {operand(member.name)}` to add it back",
        )
        for member in only_read
    )
    plan = replace(plan, only_read=only_read, without_python=_hosts_without_python(survey, (*plan.members, *only_read)))
    return add_warnings(plan, *warnings)


def _unsurveyed_labels(survey: Survey, verdict: Verdict) -> dict[str, str]:
    """Return a display name for each voter that was not surveyed.

    Names are preferred because a rebuild changes the member IDs. The ID is used only if no name is known.
    """
    if not verdict.unsurveyed:
        return {}
    cluster_names = names.from_survey(survey)
    return {voter: cluster_names.label(voter) for voter in verdict.unsurveyed}


def holding_run(deployments: Iterable[Deployment | Unknown]) -> str:
    """Return the ID of the run whose unfinished rollback left any of ``deployments`` fenced, or an empty string."""
    runs = (held_by(deployment.fenced_by) for deployment in deployments if not isinstance(deployment, Unknown))
    return next(filter(None, runs), "")


def _hosts_without_python(survey: Survey, members: Sequence[PlanMember]) -> tuple[str, ...]:
    """Return the hosts that have a member or a snapshot but no Python."""
    data_hosts = {member.host for member in members} | {snapshot.host for snapshot in survey.snapshots}
    return tuple(host.name for host in survey.hosts if not host.python and host.name in data_hosts)


def _exclusion_reason(member: MemberEvidence) -> str:
    return member.known_place.obstacle if member.known_place else ""


def _start_plan(
    survey: Survey,
    verdict: Verdict,
    run: str,
    bin_dir: str,
    exclusions: Exclusions,
    unsurveyed: Mapping[str, str],
) -> Plan:
    assert verdict.start is not None
    surveyed = {member.name for member in survey.members}
    fenced = {entry.member: entry.why for entry in verdict.start.left_behind if entry.member in surveyed}
    members = tuple(
        planned_member(
            member,
            "leave fenced" if member.name in fenced else "start",
            fenced.get(member.name, ""),
            survey,
            bin_dir,
            run,
        )
        for member in survey.members
    )
    moved = identify_members(survey).moved
    rejoins = _rejoining_voter_ids(survey, verdict.start, all_surveyed=not unsurveyed)
    members = tuple(
        replace(member, moved=member.name in moved, rejoins=rejoins.get(member.name, 0)) for member in members
    )
    warnings = tuple(
        Reason(code="member-stays-fenced", subject=name, text=f"{name} stays fenced until it is replaced: {why}")
        for name, why in fenced.items()
        if name not in rejoins
    )
    warnings += tuple(
        Reason(
            code="member-off",
            subject=voter,
            text=f"{name} is powered off; when its host is back, run `requorum member replace {operand(name)}` "
            "to replace it",
        )
        for voter, name in unsurveyed.items()
    )
    starting = [member for member in survey.members if member.name not in fenced]
    warnings += _upgrade_warnings(survey, starting)
    unproven = verdict.basis.unproven if verdict.basis else ""
    warnings += unproven_warning(unproven)
    warnings += _divergence_warnings(verdict)
    plan = new_plan(survey, verdict, run, bin_dir, members, exclusions)
    plan = replace(
        plan,
        kind="start as is",
        first=verdict.start.first,
        spares=verdict.start.spares,
        highest=verdict.start.highest,
        least_revision=verdict.start.revision,
        loss_at_most=start_loss(verdict.basis).at_most,
        rolled_back_writes=rolled_back.writes_missing_from(survey, None),
        since=verdict.since,
        unproven=unproven,
    )
    return with_phases(add_warnings(plan, *warnings), START)


def _upgrade_warnings(survey: Survey, members: Sequence[MemberEvidence], data_version: str = "") -> tuple[Reason, ...]:
    return tuple(
        Reason(code="minor-upgrade", subject=finding.subject, text=f"{finding.subject}: {finding.text}")
        for finding in versions.upgrade_findings(survey, members, data_version)
    )


def seen_revision_warning(seen_revision: int, revision: int) -> Reason:
    """Return a warning that the recovery reaches only ``revision``, although the cluster served ``seen_revision``."""
    return Reason(
        code="seen-revision-lost",
        text=f"{seen_revision - revision} revisions are lost: the cluster once served revision {seen_revision}, "
        f"but the recovery reaches only revision {revision}. The missing revisions were not found on any "
        "surveyed disk",
    )


def unproven_warning(unproven: str) -> tuple[Reason, ...]:
    """Return a warning that more writes may have been lost than reported.

    ``unproven`` gives the reason. If it is empty, no warning is returned.
    """
    return (
        (
            Reason(
                code="loss-unproven",
                text="the extent of the loss is not proven, so more writes may have been lost than reported: "
                f"{unproven}",
            ),
        )
        if unproven
        else ()
    )


def _min_revision(survey: Survey, source: Source, bump: int) -> int:
    """Return the minimum revision that the rebuilt cluster is guaranteed to reach."""
    if not source.lowest_revision or (
        bump and (source.salvage or source.lowest_revision == 1)
    ):  # 1: there is no record
        return bump
    if not bump:
        return source.lowest_revision
    # A restore adds the bump to the revision of the db's last record. Compacting at the latest revision can remove the
    # newest records, so the last remaining record may be below the db's revision.
    dbs = [*(member.readable_db for member in survey.members), *(snapshot.readable_db for snapshot in survey.snapshots)]
    last = [db.last_revision for db in dbs if db and db.path == source.db]
    return min([source.lowest_revision, *last]) + bump


def _divergence_warnings(verdict: Verdict) -> tuple[Reason, ...]:
    """Return warnings about the writes that are lost when the WALs have diverged and the recovery discards a branch."""
    return tuple(
        Reason(code="divergent-writes-lost", text=f"lost: {text}")
        for text in (verdict.basis.elsewhere if verdict.basis else ())
    )


def _rebuild_plan(
    survey: Survey,
    verdict: Verdict,
    source: Source,
    run: str,
    bin_dir: str,
    exclusions: Exclusions,
    unsurveyed: Mapping[str, str],
) -> Plan:
    members = tuple(planned_member(member, "restore", "", survey, bin_dir, run) for member in survey.members)
    caution = ""
    voters = verdict.basis.voters if verdict.basis else len(survey.members) + len(unsurveyed)
    if len(unsurveyed) >= majority(voters):  # nothing has fenced them
        caution = ONE_HOST_AT_A_TIME
    warnings = [
        Reason(
            code="member-dropped",
            subject=voter,
            text=f"{name} is powered off and cannot join the rebuilt cluster with its old data; when its host "
            f"is back, run `requorum member replace {operand(name)}` to add it to the cluster{caution}",
        )
        for voter, name in unsurveyed.items()
    ]
    if keys := leftovers.describe_v2_keys(survey):
        warnings.append(
            Reason(code="v2-keys-dropped", text=f"the rebuild drops {keys}, because v2 keys are not stored in the db")
        )
    if auth_enabled := authentication.user_store(survey, source).enabled:
        warnings.append(authentication.RESTART_CLIENTS)
    bump = source.bump
    unproven = source.loss.unproven
    if not source.loss.known and not unproven:
        unproven = source.loss.why[0] if source.loss.why else "the loss is unknown"
    if source.loss.kept_until:
        unproven = f"{describe_kept_until(source.loss.kept_until)}; {unproven}".removesuffix("; ")
    warnings += stored_backups.warnings(survey, source)
    warnings += salvage.warnings(source.salvage)
    warnings += unproven_warning(unproven)
    if source.loss.known and source.loss.at_most:
        warnings += _divergence_warnings(verdict)
    if source.revision < survey.seen_revision:
        warnings.append(seen_revision_warning(survey.seen_revision, source.revision))
    builder = _choose_builder(survey, members, source)
    snapshot = gates.bare_snapshot(survey, source)
    warnings += _upgrade_warnings(survey, survey.members, versions.snapshot_minor(snapshot) if snapshot else "")
    if snapshot and (newer := versions.newer_data_minor(survey)):
        text = f"the data that is set aside was written by etcd {newer}; install etcd {newer} again before a rollback"
        warnings.append(Reason(code="minor-downgrade", text=text))
    stays_drill = purposes.holds_drill(survey) and not source.from_snapshot
    plan = new_plan(survey, verdict, run, bin_dir, members, exclusions)
    plan = replace(
        plan,
        kind="rebuild",
        source=source,
        source_on=builder.name,
        auth_enabled=auth_enabled,
        token=f"{TOKEN_PREFIX}{run}{DRILL_SUFFIX if stays_drill else ''}",
        bump=bump,
        least_revision=_min_revision(survey, source, bump),
        loss_at_most=source.loss.at_most,
        rolled_back_writes=rolled_back.writes_missing_from(survey, source),
        since=source.loss.since,
        unproven=unproven,
        proof=(*plan.proof, f"the revision is bumped by {bump}, so that clients never see a reused revision number")
        if bump
        else plan.proof,
    )
    return with_phases(add_warnings(plan, *warnings), REBUILD)


def _choose_builder(survey: Survey, members: Sequence[PlanMember], source: Source) -> PlanMember:
    """Choose the member whose host will build the recovery snapshot.

    Older etcd binaries cannot open a db that newer ones restored, so the member must have the same etcd minor version
    as the recovery source. If no member does, the oldest version is used.

    Ties are broken in favor of a host that has Python, the source's files, or the most free space, in that order.
    """
    without_python = {host.name for host in survey.hosts if not host.python}
    data_minor = versions.data_minor([member for member in survey.members if member.name == source.member])
    minors = {member.tools.minor for member in members}
    minor = data_minor if data_minor and data_minor in minors else min(minors, key=parse)
    compatible = [member for member in members if member.tools.minor == minor]
    candidates = [member for member in compatible if member.host not in without_python] or compatible
    return next(
        (member for member in candidates if member.name == source.member),
        _on_host_or_most_free(candidates, source.host),
    )


def _on_host_or_most_free(members: Sequence[PlanMember], host: str) -> PlanMember:
    return next(
        (member for member in members if member.host == host), max(members, key=lambda member: member.place.free)
    )


def _rejoining_voter_ids(survey: Survey, start: StartAsIs, *, all_surveyed: bool) -> dict[str, int]:
    """Map each damaged member that can rejoin automatically to its member ID.

    A member qualifies if disk damage is the only reason not to start it, and etcd can start afresh in its directories.
    Removed, cloned and diverged members are left for the operator to inspect.

    They rejoin with an empty data dir, after the other members have started with their existing data.
    """
    peers = _latest_voters(survey, start)
    id_by_url = {url: peer.id for peer in peers for url in peer.peer_urls}
    # A member with a new address is known by its name, unless its old URL may be that of another, unsurveyed host.
    moved_ids = _moved_ids(survey, peers) if all_surveyed else {}
    damaged = {left.member for left in start.left_behind if left.damaged}
    id_by_name = {}
    for member in survey.members:
        if member.name in damaged and member.known_config and _can_start_empty(member.known_place):
            ids = [id_by_url[url] for url in member.known_config.peer_urls if url in id_by_url]
            id_by_name[member.name] = ids[0] if ids else moved_ids.get(member.name, 0)
    return {name: voter_id for name, voter_id in id_by_name.items() if voter_id}


def _latest_voters(survey: Survey, start: StartAsIs) -> list[Peer]:
    """Return the peers that are in the last voter set of any member that starts first."""
    voters: set[int] = set()
    for member in survey.members:
        if member.name in start.first and member.known_log and member.known_log.voter_sets:
            voters.update(member.known_log.voter_sets[-1].voters)
    return [peer for peer in recorded_peers(survey.members).values() if peer.id in voters]


def _moved_ids(survey: Survey, peers: Sequence[Peer]) -> dict[str, int]:
    """Map the name of each peer whose URLs no member has to its ID. Names that several peers share are omitted."""
    configured = {url for member in survey.members if member.known_config for url in member.known_config.peer_urls}
    moved = [peer for peer in peers if configured.isdisjoint(peer.peer_urls)]
    peer_names = [peer.name for peer in peers]
    return {peer.name: peer.id for peer in moved if peer_names.count(peer.name) == 1}


def _can_start_empty(layout: DiskLayout | None) -> bool:
    return layout is not None and not layout.obstacle and not layout.wal_fixed
