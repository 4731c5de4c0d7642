"""Choose the next action. The guide, ``next:``, refusals, ``check`` and the fleet all take it from here.

:data:`_RULES` reads from top to bottom, and the first rule that returns an action wins.

Invariants:

1. A command is proposed only if its plan accepts it, and never directly after it has run.
2. No recovery from a lossy source is proposed while a better source may only lack a key, a store, a mount or a host.
3. No start is proposed while the same start is failing, unless the operator insists.
4. No fence is proposed while a quorum may be serving sound data.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

from requorum.base.messages.error_codes import ErrorCode
from requorum.base.messages.suggestion import Suggestion, suggest
from requorum.inventory.inventory import Inventory
from requorum.plans import gates
from requorum.plans.guidance import member_commands
from requorum.plans.guidance.actions import ENTER, Action, Ask, Done, Fix, Run, Situation
from requorum.plans.guidance.rules import blockers, missing, proposals, returning, serving, stopped
from requorum.verdict.checks import hidden_data
from requorum.verdict.codes import FindingCode

VERDICT_REFUSALS: tuple[ErrorCode, ...] = (
    "backup-not-unpacked",
    "cluster-live",
    "disks-not-read",
    "member-unreachable",
    "members-not-examined",
    "no-source",
    "nothing-to-recover",
    "stopped-disk-ahead",
    "store-not-read",
    "undecided",
)
"""The refusals that follow from the verdict, and so end with the next action. Any other names its own remedy."""
_REMINDERS: dict[tuple[str, ...], tuple[FindingCode, ...]] = {
    ("status",): ("fence-left", "lock-left"),
    ("restore", "latest", "--dry-run"): ("cluster-diverged",),
    ("maintain",): ("quota-nearly-full",),
    ("backup", "sign", "--all", "--dry-run"): ("objects-unsigned",),
    ("backup", "create"): ("last-backup", "backup-overdue", "backup-store-behind", "backup-unusable"),
    ("backup", "archive"): ("wal-archive-stalled",),
    ("backup", "schedule", "--show"): ("wal-archive-other-key",),
    ("harden",): ("initial-cluster-state-new",),
}
"""The command for each kind of finding that can wait until the cluster serves, most urgent first."""


def next_action(now: Situation) -> Action:
    """Return what to do next."""
    results = (rule(now) for rule in _RULES)
    action = next(result for result in results if result is not None)
    if isinstance(action, Run) and action.args == now.answers.last:
        return proposals.after_futile_command(now, action)
    if isinstance(action, Ask | Fix) and action.optional:  # a script goes straight to what follows it
        skipped = action.done if isinstance(action, Fix) else action.replies[ENTER]
        return replace(action, command=next_action(replace(now, answers=skipped)).command)
    return action


def after_check(now: Situation) -> list[Suggestion]:
    """Return the commands that address a check's findings: that of the next action, then those that can wait."""
    action = next_action(now)
    first = [] if isinstance(action, Done) and action.command.args[0] == "check" else [action.command]
    if not now.verdict.all_serving or hidden_data.affected(now.survey):  # nothing may touch or back up the wrong data
        return first
    codes = {finding.code for finding in now.findings if finding.level != "info"}
    if "cluster-moved" in codes:  # only the operator knows which site is to stay, and the finding names both ways
        return first
    if "backup-store-unreadable" in codes:
        first.append(proposals.survey_again(now, "store"))
    later = [suggest(*args) for args, cleared in _REMINDERS.items() if codes.intersection(cleared)]
    if any(finding.name == "old-drop-in" and finding.level != "info" for finding in now.findings):
        later.append(suggest("harden"))
    return [*dict.fromkeys([*first, *later])]


def after_recovery(inventory: Inventory, stores: Sequence[str] = ()) -> Suggestion | None:
    """Return the command that prevents the next loss, if neither the inventory nor ``stores`` shows any backups."""
    settings = inventory.backups
    if stores or settings.stores or settings.every or settings.problem:
        return None
    return suggest("backup", "setup")


def for_member(now: Situation, member: str) -> Suggestion:
    """Return the requorum command that leads to the return of a member which cannot simply be started."""
    if gates.members_with_leader(now.survey) and proposals.replacement_refusal(now, member) is None:
        return member_commands.replacement(member)
    command = next_action(now).command
    return command if command.args[:1] == ("recover",) and not command.needs else proposals.survey_again(now)


def before_cleanup(now: Situation) -> Suggestion | None:
    """Return the requorum command to run instead of a cleanup, or None if the cluster has a leader.

    Without a leader, the data that a run has set aside may be the only data that etcd can start from.
    """
    if gates.members_with_leader(now.survey):
        return None
    command = next_action(now).command
    return command if command.args and not command.needs else proposals.survey_again(now)


_RULES: tuple[Callable[[Situation], Action | None], ...] = (
    # Whatever the state of the members
    blockers.run_has_failed,
    blockers.password_is_missing,
    blockers.run_is_unfinished,
    blockers.data_is_misplaced,
    blockers.files_can_be_regenerated,
    blockers.kubeadm_host_needs_repair,
    blockers.files_can_be_rebuilt,
    serving.kubelet_is_restarting_etcd,
    # While a member has a leader
    serving.cluster_lacks_a_backups_writes,
    serving.quorum_is_unconfirmed,
    serving.one_member_serves_other_data,
    serving.live_data_is_in_doubt,
    # While a quorum serves sound data
    serving.fence_or_lock_is_left,
    serving.restart_would_split_the_cluster,
    serving.disk_is_full,
    returning.members_are_missing,
    serving.member_keeps_restarting,
    serving.serving_member_is_damaged,
    serving.cluster_is_empty_or_drops_writes,
    serving.db_is_full,
    serving.kubernetes_needs_a_fix,
    serving.cluster_serves,
    # While no member has a leader
    stopped.etcd_was_not_found,
    stopped.cluster_may_be_serving,
    stopped.cluster_was_shut_down,
    missing.hosts_are_missing,
    stopped.better_data_was_not_read,
    stopped.data_was_found_elsewhere,
    stopped.host_cannot_start_etcd,
    stopped.etcd_would_stay_down_after_a_boot,
    stopped.latest_data_is_elsewhere,
    stopped.no_data_is_usable,
    stopped.backup_could_help,
    stopped.sources_conflict,
    stopped.cluster_can_be_recovered,
)
