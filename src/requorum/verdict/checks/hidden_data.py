"""Report members whose data is on a volume that is not mounted, or whose open files are hidden by a mount.

Invariant: the files on a bare mount point are not the member's disk. That disk was not read, and may hold the newest
data.
"""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.phrases import join_names
from requorum.base.messages.suggestion import on_host, suggest
from requorum.base.shell.shellwords import Line, chain, line, operands
from requorum.survey.evidence.host import MissingMount
from requorum.survey.evidence.leftovers import HidingMount
from requorum.survey.evidence.model import LiveEvidence, MemberEvidence, Survey, Unknown
from requorum.verdict.cluster.wal_checks import is_running
from requorum.verdict.codes import Reason
from requorum.verdict.explain.restart import Restart, commands_for
from requorum.verdict.model import Finding, Source
from requorum.verdict.rules import TimelineState

CHECK = "mount"
"""The name of the start check, for ``--ignore-check``."""


def missing_mounts(member: MemberEvidence) -> tuple[MissingMount, ...]:
    """Return the volumes that a member lacks. A copy of a data dir, which has no configuration, lacks none."""
    return member.known_place.unmounted if member.known_place and member.known_config else ()


def hiding_mount(member: MemberEvidence) -> HidingMount | None:
    """Return the mount that hides the files of a member's running etcd, if there is one."""
    return member.known_around.hidden_by if member.known_around else None


def is_unmounted(survey: Survey, member: MemberEvidence) -> bool:
    """Return whether a member's disk was not read because it is not mounted, unless the operator ignores that."""
    return CHECK not in survey.ignored_checks and bool(missing_mounts(member))


def affected(survey: Survey) -> list[MemberEvidence]:
    """Return the members with either problem, unless the operator ignores them."""
    members = () if CHECK in survey.ignored_checks else survey.members
    return [member for member in members if missing_mounts(member) or hiding_mount(member)]


def without_bare_disks(survey: Survey) -> Survey:
    """Return the survey without the files on bare mount points, and without everything that was derived from them."""
    names = {member.name for member in survey.members if is_unmounted(survey, member)}
    if not names:
        return survey
    forks = [
        replace(fork, groups=tuple(filter(None, (tuple(n for n in group if n not in names) for group in fork.groups))))
        for fork in survey.forks
    ]
    compared = [
        replace(comparison, stands=tuple(value for value in comparison.stands if value.member not in names))
        for comparison in survey.compared
    ]
    return replace(
        survey,
        members=tuple(_as_unread(it) if is_unmounted(survey, it) else it for it in survey.members),
        forks=tuple(fork for fork in forks if len(fork.groups) > 1),
        compared=tuple(comparison for comparison in compared if len(comparison.stands) > 1),
        untied=tuple(it for it in survey.untied if names.isdisjoint(value.member for value in it.stands)),
        merged=tuple(
            it for it in survey.merged if names.isdisjoint((it.base, it.follows, *(p.member for p in it.pieces)))
        ),
        fits=tuple(fit for fit in survey.fits if names.isdisjoint((fit.base, fit.follows))),
        assumed_restores=tuple(it for it in survey.assumed_restores if it.fit.follows not in names),
        salvaged=tuple(it for it in survey.salvaged if names.isdisjoint((it.name, it.fit and it.fit.follows))),
    )


def _as_unread(member: MemberEvidence) -> MemberEvidence:
    unread = Unknown(code="not-mounted", unknown=f"{missing_mounts(member)[0].point} is not mounted")
    return replace(member, db=unread, log=unread, tail=unread)


def question(survey: Survey, sources: Sequence[Source]) -> Reason[TimelineState] | None:
    """Return why a cluster that cannot start must not be rebuilt yet, unless a source is proven to have every write."""
    names = [member.name for member in survey.members if is_unmounted(survey, member)]
    if not names or (sources and sources[0].loss.proven_none):
        return None
    return Reason("unmounted", f"the data of {join_names(names)} was not read: {describe(survey)}")


def describe(survey: Survey) -> str:
    """Name the hosts with either problem. Return an empty string if no member is affected."""
    members = affected(survey)
    unmounted = dict.fromkeys(member.host for member in members if missing_mounts(member))
    hidden = dict.fromkeys(member.host for member in members if not missing_mounts(member))
    clauses = [f"etcd's volume is not mounted on {join_names(unmounted)}"] if unmounted else []
    clauses += [f"a mount hides etcd's files on {join_names(hidden)}"] if hidden else []
    return "; ".join(clauses)


def findings(survey: Survey, *, with_replacement: bool = True) -> list[Finding]:
    """Return a danger for each member with either problem. ``survey`` must include the files on bare mount points.

    The guide needs no ``with_replacement`` in a fix, because it offers that itself.
    """
    members = [member for member in survey.members if missing_mounts(member) or hiding_mount(member)]
    fix = _fix(survey, members, with_replacement=with_replacement)
    return [_finding(member, fix) for member in members]


def _finding(member: MemberEvidence, fix: str | Hint) -> Finding:
    if not (missing := missing_mounts(member)):
        hiding = hiding_mount(member)
        assert hiding is not None
        return _hidden_finding(member, hiding, fix)
    first = missing[0]
    evidence = [f"{mount.file} mounts {mount.source} at {mount.point}" for mount in missing]
    if member.readable_db or member.known_log:
        path = first.bind_source or (member.known_place.data_dir if member.known_place else member.data_dir)
        path = path if path.startswith(first.point) else first.point
        evidence.append(
            f"etcd has written to the bare directory {path}{_revision(member)}; those writes are not on the "
            "volume, and their files remain underneath the mount"
        )
    entry = f"disable {first.unit}" if first.unit else f"remove the entry from {first.file}"
    return Finding(
        code="volume-not-mounted",
        level="danger",
        subject=member.name,
        text=first.description,
        evidence="; ".join(evidence),
        fix=fix + f". If the volume is lost, or you moved the data off it on purpose, {entry} instead",
    )


def _hidden_finding(member: MemberEvidence, hiding: HidingMount, fix: str | Hint) -> Finding:
    served = f" and serves revision {member.known_live.revision}" if member.known_live else ""
    evidence = (
        f"etcd (pid {hiding.pid}) has {abridged(hiding.paths)} open underneath the mount of {hiding.source}{served}"
    )
    if member.has_no_files:
        evidence += "; the volume has no etcd data, so a restart with the mount in place would start empty"
        fix += f". Move the data to the volume before {hiding.point} is mounted again, as it may be at the next boot"
    else:
        evidence += (
            f"; the volume has other data{_revision(member)}, which lacks this etcd's writes; their files remain "
            "underneath the mount"
        )
        fix += f". If the hidden files are the data to keep, unmount {hiding.point} before etcd starts"
    return Finding(
        code="files-hidden-by-mount",
        level="danger",
        subject=member.name,
        text=hiding.description,
        evidence=evidence,
        fix=fix,
    )


def _revision(member: MemberEvidence) -> str:
    revision = 0
    if member.known_tail:
        revision = member.known_tail.revision
    elif member.readable_db:
        revision = member.readable_db.revision
    return f" (revision {revision})" if revision else ""


def _fix(survey: Survey, members: Sequence[MemberEvidence], *, with_replacement: bool) -> Hint:
    """Return the commands for all affected members.

    All of them stop before any starts. A cluster that was bootstrapped again has the old IDs, so its leader could
    overwrite the WAL of a member that returns with the real data.

    A member is started by hand only if the others serve. Otherwise its volume may have the only copy of a write. Nobody
    has read that volume yet, and etcd would truncate a damaged WAL on it.
    """
    stops: list[tuple[str, tuple[Line, ...]]] = []
    starts = []
    last: list[str | Hint] = []
    for member in members:
        if member.known_deployment and member.known_deployment.fenced_by and not is_running(member):
            stops.append((member.host, ()))  # whatever set the fence also starts the member
            starts.append((member.host, tuple(_mount_commands(member))))
            continue
        restart = _restart(survey, member)
        stops.append((member.host, restart.stop))
        if has_rejoined(survey, member):
            starts.append((member.host, tuple(_mount_commands(member))))
            rejoin = suggest("member", "replace", *operands(member.name)).blocked()
            why = f", because {member.name} has rejoined without the volume, whose data is now outdated"
            last.append(Hint("run ", rejoin, why) if with_replacement else f"leave etcd stopped{why}")
        elif others_serve(survey):
            starts.append((member.host, (*_mount_commands(member), *restart.start)))
            last += [] if restart.start else [f"start etcd on {member.host}"]
        else:
            starts.append((member.host, tuple(_mount_commands(member))))
            last = ["leave etcd stopped, because a recovery checks its files before it starts it"]
    steps = [(members[0].host, stops[0][1] + starts[0][1])] if len(members) == 1 else stops + starts
    return join_hints([*(_step(host, lines) for host, lines in steps if lines), *last], "; then ")


def _step(host: str, lines: Sequence[Line]) -> Hint:
    command = on_host(host, chain(*lines), purpose="fix the mount", can_lose_data=True)
    return Hint(f"on {host}, run ", command.when("to fix the mount, in the order of the hint"))


def others_serve(survey: Survey) -> bool:
    """Return whether a majority of the members serves, and has neither problem."""
    return _is_majority(survey, _sound_statuses(survey))


def _sound_statuses(survey: Survey) -> list[LiveEvidence]:
    """Return the status of each member that has a leader, and neither problem."""
    sound = [other.known_live for other in survey.members if not (missing_mounts(other) or hiding_mount(other))]
    return [status for status in sound if status and status.leader]


def _is_majority(survey: Survey, statuses: Sequence[LiveEvidence]) -> bool:
    return 2 * len(statuses) > len(survey.members)


def has_rejoined(survey: Survey, member: MemberEvidence) -> bool:
    """Return whether a member has acknowledged entries to a live cluster whose majority has its real data.

    The leader remembers those entries. On the volume's older WAL, etcd would panic with "tocommit is out of range".
    """
    if hiding_mount(member) and member.has_no_files:
        return False
    serving = member.known_live is not None and bool(member.known_live.leader)
    # A bootstrap writes only entries of term 1. Later ones come from a leader.
    if not (serving or (missing_mounts(member) and member.known_log and member.known_log.last_term > 1)):
        return False
    cluster_id = member.known_live.cluster_id if member.known_live else member.known_log and member.known_log.cluster_id
    return _is_majority(survey, [status for status in _sound_statuses(survey) if status.cluster_id == cluster_id])


def _restart(survey: Survey, member: MemberEvidence) -> Restart:
    # Kubernetes caches what it read from the wrong data, and its watches do not survive the jump in revisions.
    may_have_served = member.readable_db or member.known_log or hiding_mount(member)
    host = next((host for host in survey.hosts if host.name == member.host), None)
    return commands_for(member, host if may_have_served else None)


def _mount_commands(member: MemberEvidence) -> list[Line]:
    missing = missing_mounts(member)
    if not missing:
        hiding = hiding_mount(member)
        return [line("umount", hiding.point)] if hiding and member.has_no_files else []
    binds = {mount.bind_point: mount.bind_source for mount in missing if mount.bind_point}
    return [
        *(line("umount", point) for point in binds),
        *(
            line("systemctl", "start", *operands(mount.unit)) if mount.unit else line("mount", mount.point)
            for mount in missing
            if not mount.mounted
        ),
        *(line("mount", "--bind", source, point) for point, source in binds.items()),
    ]
