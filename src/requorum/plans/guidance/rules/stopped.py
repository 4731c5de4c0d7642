"""The rules for a cluster in which no member has a leader."""

from dataclasses import replace

from requorum.base.errors import NoSource, Refused
from requorum.base.messages.suggestion import KEY_NEEDED, suggest
from requorum.plans import gates, obstacles
from requorum.plans.guidance.actions import ENTER, YES, Action, Ask, Run, Situation, Way
from requorum.plans.guidance.rules import missing
from requorum.plans.guidance.rules.proposals import (
    after_fix,
    ask_or_skip,
    fix_by_hand,
    fix_failing_start,
    fix_refusal,
    fix_stores,
    fix_unknown_setup,
    fix_unread,
    offer_once,
    powered_off_args,
    recovery_refusal,
    survey_again,
    way_to_insist,
    way_without,
)
from requorum.survey.evidence.member_state import is_examined, members_without_etcd
from requorum.verdict import model
from requorum.verdict.checks import found_data, packing
from requorum.verdict.checks.live_cluster import may_be_serving
from requorum.verdict.checks.members import data_dirs_to_survey, is_inaccessible
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.loss.quorum_proof import start_loss
from requorum.verdict.recovery import stores
from requorum.verdict.start_checks import check_of

_BACKUP_QUESTION = "Your newest backup (file, directory or HOST:/path) or kit (Enter to skip)"


def etcd_was_not_found(now: Situation) -> Action | None:
    if not (data_dirs := data_dirs_to_survey(now.survey)):
        return None
    if fix := _start_the_engine(now):
        return fix
    command = suggest("survey", "--verify", *data_dirs, purpose="read the data dirs that were found")
    return fix_refusal(now, recovery_refusal(now) or Refused(now.verdict.summary, code="config-unknown"), command)


def _start_the_engine(now: Situation) -> Action | None:
    """A container engine that is down hides etcd's container, but not its volumes."""
    return host_cannot_start_etcd(now) if any(member.engine for member in now.survey.members) else None


def cluster_may_be_serving(now: Situation) -> Action | None:
    if not may_be_serving(now.survey) or not all(member.reachable for member in now.survey.members):
        return None
    blank = members_without_etcd(now.survey)
    if all(is_examined(member) or member in blank for member in now.survey.members):
        return None  # the operator can tell whether etcd was removed there
    if fix := _start_the_engine(now):
        return fix
    command = survey_again(now, "repair", "after the members can be examined")
    refusal = recovery_refusal(now)  # it has a more precise remedy for an unread setting or an expired certificate
    if refusal is None:
        return missing.members_are_not_examined(now)
    return missing.with_known_cause(now, fix_refusal(now, refusal, command))


def cluster_was_shut_down(now: Situation) -> Action | None:
    record = shutdown_record.active_record(now.survey.members) if now.verdict.kind == model.START_AS_IS else None
    if record is None or replace(now.choices, powered_off=(), without=(), drop_leased_keys=False).args:
        return None
    if any(shutdown_record.describe_mismatch(member, record) for member in now.survey.members):
        return None
    command = suggest("startup", *powered_off_args(now), purpose="start the cluster after its shutdown")
    return offer_once(now, command, "The cluster was shut down intentionally. Start it?")


def better_data_was_not_read(now: Situation) -> Action | None:
    """Ask for the key, store or disk that keeps data from being read, if that data could matter."""
    survey, verdict = now.survey, now.verdict
    if now.choices.source or now.answers.has("unread data"):
        return None
    if stores.may_have_restarted_empty(survey, verdict):
        return fix_stores(now)
    if verdict.start:
        return None
    lossless = verdict.kind == model.REBUILD and verdict.sources[0].loss.at_most == 0
    if not lossless and packing.lacks_key(survey) and not now.answers.has("key"):
        return Ask(
            command=suggest("recover", *now.choices.args, *KEY_NEEDED, needs="key"),
            topic="key",
            note="An encrypted backup may have more writes than anything that could be read.",
            question="The file with the backup's private key, or your kit (Enter to skip)",
            replies={ENTER: now.answers.settle("key")},
        )
    if stores.unread(survey) and not gates.has_every_write(verdict):
        return fix_stores(now)
    if lossless:
        return None
    if survey.stores.skipped:
        return _read_in_full(now, "read every disk and backup in full")
    if backups := packing.describe_openable(survey):
        command = survey_again(now, "repair", "after every backup can be opened")
        return fix_unread(now, f"a backup was not opened: {'; '.join(backups)}", command)
    for member in survey.members:
        unusable = is_inaccessible(survey, member) or (member.known_place and member.known_place.obstacle)
        if unusable and member.name not in now.choices.without:
            command = survey_again(now, "repair", "after every member's disk is mounted and usable")
            if refusal := recovery_refusal(now):
                return fix_refusal(now, refusal, command)
            return fix_unread(now, f"{member.name}'s disk was not read in full", command)
    return None


def _read_in_full(now: Situation, purpose: str) -> Run:
    return Run(command=survey_again(now, purpose=purpose), question="Read every disk and backup in full?")


def data_was_found_elsewhere(now: Situation) -> Action | None:
    """Ask whether data outside the empty data dirs is this cluster's. Nothing on it shows that."""
    if now.verdict.rule_code != "data-moved" or now.choices.source:
        return None
    for offer in found_data.offers(now.survey):
        subject = " ".join(offer.snapshots)
        if not now.answers.has("found data", subject):
            settled = now.answers.settle("found data", subject)
            return Ask(
                command=survey_again(now, "repair"),
                topic="found data",
                subject=subject,
                note=f"Found etcd data in {offer.places}{f', at revision {offer.revision}' if offer.revision else ''}.",
                question="Is that this cluster's data?",
                replies={YES: settled.choose(snapshots=offer.snapshots), ENTER: settled},
            )
    return None


def host_cannot_start_etcd(now: Situation) -> Action | None:
    """Fix whatever keeps etcd from starting. No choice of data gets past it."""
    names = [member.name for member in now.survey.members if member.name not in now.choices.without]
    found = obstacles.of_members(now.verdict, names)
    if now.has_key:  # a recovery may put a missing certificate back from a stored backup
        found = [finding for finding in found if finding.code != "certificate-unreadable"]
    if found:
        checks = tuple(dict.fromkeys((*now.answers.ignored_checks, *(check_of(finding.code) for finding in found))))
        insist = way_to_insist(replace(now.answers, ignored_checks=checks))
        fix = fix_by_hand(now, findings=found)
        return replace(
            fix, ways=(*way_without(now, {it.subject for it in found}), insist), refusal=recovery_refusal(now)
        )
    failing = obstacles.failing_starts(now.survey, now.verdict, names, now.answers.explained)
    failing = [finding for finding in failing if not _chosen_repair_explains(now, finding)]
    return fix_failing_start(now, failing) if failing and not now.answers.has("start") else None


def _chosen_repair_explains(now: Situation, failing: model.Finding) -> bool:
    """Return whether a program may keep exiting only because the repair has not been made yet.

    kubelet exits on an expired certificate or a lost address. etcd exits on a lost address, but with an expired
    certificate it only gets killed by its probes. The container runtime depends on neither.
    """
    renews, moves = now.choices.renew_certificates, bool(now.choices.change_address)
    if failing.code == "start-blocked":
        return now.choices.has_repairs
    if failing.code == "kubelet-down":
        return renews or moves
    if failing.code == "restart-loop":
        endings = [it.ending for it in now.survey.members if it.name == failing.subject and it.ending]
        return moves or (renews and not any(ending.last_fatal_line for ending in endings))
    return False


def etcd_would_stay_down_after_a_boot(now: Situation) -> Action | None:
    """Have a unit enabled or a restart policy set. A recovery works without that, but the next boot undoes it."""
    cause = now.verdict.cause
    if cause is None or not cause.advice or now.answers.has("boot"):
        return None
    if cause.code != "stopped" and not any(map(obstacles.has_disabled_daemon, now.survey.members)):
        return None
    return replace(fix_by_hand(now, remedy=cause.advice), done=after_fix(now).settle("boot"), optional=True)


def latest_data_is_elsewhere(now: Situation) -> Action | None:
    """Restore the data that the cluster has stored from other hosts. A recovery uses only these hosts' own."""
    evidence = now.survey.stores
    if now.choices.source or not stores.must_restore_elsewhere(now.survey, now.verdict.sources):
        return None
    if fix := fix_unknown_setup(now):
        return fix
    preview = suggest("restore", "latest", "--dry-run", *powered_off_args(now), purpose="preview the restore")
    if not evidence.undecided:
        question = "Restore that backup on these hosts? The cluster there must be stopped."
        offer = offer_once(now, preview, question)
        return replace(offer, previewed=True) if offer else None
    for timeline in evidence.timelines:
        if now.answers.has("timeline", timeline.id):
            return Run(command=preview.with_options("--timeline", timeline.id), question="", previewed=True)
    numbered = [*enumerate(evidence.timelines, 1)]
    return Ask(
        command=preview.with_options("--timeline", "TIMELINE").with_blank("TIMELINE"),
        topic="timeline",
        note=f"Type {', or '.join(f'{number} for {it.id}' for number, it in numbered)}.",
        question="Number of the timeline to restore (press Enter to cancel)",
        replies={str(number): now.answers.settle("timeline", it.id) for number, it in numbered},
    )


def no_data_is_usable(now: Situation) -> Action | None:
    verdict = now.verdict
    if verdict.start or now.choices.source or verdict.options:
        return None
    if verdict.rule_code == "db-not-salvaged" and not now.survey.verified:
        return _read_in_full(now, "read every disk in full")
    if len(now.survey.stores.others) == 1 and verdict.kind != model.NOTHING:
        purpose = "if that backup is this cluster's"
        preview = suggest("restore", *stores.other_backup(now.survey), "--dry-run", purpose=purpose)
        if offer := offer_once(now, preview, "A store has a backup under another name. Is that this cluster's?"):
            return fix_unknown_setup(now) or replace(offer, previewed=True)
    refusal = recovery_refusal(now) or NoSource(verdict.summary)
    command = survey_again(now, "repair")
    if verdict.kind == model.NOTHING or verdict.sources:
        command = suggest("recover", *now.choices.args, "--snapshot", "FILE", needs="snapshot")
    if verdict.cause and verdict.cause.advice and not now.answers.has("start"):
        way = Way(word="backup", effect="recover from a backup instead", answers=now.answers.settle("start"))
        return replace(fix_by_hand(now, remedy=verdict.cause.advice, command=command), ways=(way,), refusal=refusal)
    return Ask(command=command, topic="backup", question=_BACKUP_QUESTION, replies={}, refusal=refusal)


def backup_could_help(now: Situation) -> Action | None:
    """Ask for a backup if a recovery from the disks may lose writes."""
    best = now.verdict.source
    if now.verdict.start or best is None or now.choices.source or now.answers.has("backup"):
        return None
    if now.answers.backup or best.db_origin == "stored-backup" or best.loss.proven_none:
        return None
    return ask_or_skip(now, "backup", _BACKUP_QUESTION)


def sources_conflict(now: Situation) -> Action | None:
    """Let the operator choose the data to keep. A single source needs only the usual confirmation."""
    verdict = now.verdict
    if not verdict.offers_choice or now.choices.source:
        return None
    if verdict.kind == model.REBUILD and now.answers.has("source"):
        return None
    sources = verdict.options
    if len(sources) == 1:
        return _recover(now, sources[0].id)
    numbered = enumerate(verdict.sources, 1)
    replies = {str(number): now.answers.choose(source=it.id) for number, it in numbered if it in sources}
    command = suggest("recover", *now.choices.args, "--source", "ID", needs="choice")
    if verdict.kind == model.REBUILD:  # a script follows the recommendation
        command = cluster_can_be_recovered(now).command
        replies["1"] = now.answers.settle("source")  # naming the source would waive checks that it must pass
    elif verdict.refusal or verdict.rule_code == "data-moved":
        command = survey_again(now, "repair")
    return Ask(
        command=command,
        topic="source",
        note="Only you can tell which data to keep. Writes that your choice lacks are not recovered.",
        question="Number of the source to rebuild from (press Enter to cancel)",
        replies=replies,
    )


def cluster_can_be_recovered(now: Situation) -> Action:
    # A plan refuses to pass over unread data by itself. Naming the source is the operator's consent.
    skips = now.answers.has("unread data") and now.verdict.source is not None and not now.verdict.start
    return _recover(now, now.choices.source or (now.verdict.sources[0].id if skips else ""))


def _recover(now: Situation, source: str) -> Action:
    verdict = now.verdict
    if source or verdict.kind == model.REBUILD:
        purpose = f"rebuild from {source or verdict.sources[0].id}"
        lossless = not source and verdict.sources[0].loss.proven_none
    else:
        purpose, lossless = "start the members as they are", start_loss(verdict.basis).proven_none
    args = replace(now.choices, source=source).args
    command = suggest("recover", *args, purpose=purpose, lossless=lossless and now.survey.verified)
    refusal = recovery_refusal(now, source)
    if refusal and not (now.has_key and refusal.code == "certificate-invalid"):
        return fix_refusal(now, refusal, survey_again(now, "repair") if verdict.refusal else command.blocked())
    if source != now.choices.source:
        command = command.when("if you accept the loss", "choice")
    if now.choices.source:  # the choice was the answer, and the command asks twice more
        return Run(command=command, question="")
    return Run(command=command, question="Recover the cluster as described above? You can roll back later.")
