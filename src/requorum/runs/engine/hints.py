"""Build the hints that tell the operator how to continue, undo or clean up a run in its current state."""

import errno
from collections.abc import Collection, Sequence

from requorum.base.errors import Unreachable
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import join, quote, repeated
from requorum.plans import skip_host
from requorum.plans.model import Plan, Step, host_of, stages_early
from requorum.runs.engine import registry, staging
from requorum.runs.hooks import journal as hooks_journal
from requorum.runs.state import journal as journals
from requorum.runs.state.journal import Journal
from requorum.runs.support.member_api import QuorumLost

UNWRITABLE_ERRNOS = (errno.EROFS, errno.ENOSPC, errno.EDQUOT, errno.EIO)


def hosts_at_fault(plan: Plan, failures: Sequence[tuple[Step, Exception]]) -> list[str]:
    """Return the hosts whose outage caused these step failures.

    An outage is an unreachable host, an unwritable disk, or a stopped etcd that is needed for quorum. The host at fault
    may differ from the one that the step targeted.
    """
    hosts = (host for step, err in failures for host in _hosts_blamed_for(plan, step, err))
    return [host for host in dict.fromkeys(hosts) if host]


def _hosts_blamed_for(plan: Plan, step: Step, err: Exception) -> tuple[str, ...]:
    if isinstance(err, QuorumLost):
        return err.hosts
    if isinstance(err, Unreachable):
        return err.hosts or (host_of(plan, step),)
    return (host_of(plan, step),) if isinstance(err, OSError) and err.errno in UNWRITABLE_ERRNOS else ()


def unwritable_hosts(plan: Plan, failures: Sequence[tuple[Step, Exception]]) -> list[str]:
    """Return the hosts that respond, but on which a step failed because the disk is not writable."""
    return [
        host_of(plan, step) for step, err in failures if isinstance(err, OSError) and err.errno in UNWRITABLE_ERRNOS
    ]


def has_changed(journal: Journal) -> bool:
    """Return whether a run has begun any step other than locking. The result is False for a rolled-back run."""
    begun_steps = [step for phase in journal.plan.phases for step in phase.steps if step.id in journal.begun]
    return journal.state != journals.ROLLED_BACK and any(step.kind != "lock" for step in begun_steps)


def describe_changes(journal: Journal) -> str:
    """Describe what a run has changed so far, for the ``changed`` line of an error."""
    if journal.plan.switches:
        done = [
            phase.title for phase in journal.plan.phases[1:] if all(step.id in journal.done for step in phase.steps)
        ]
        quiesce_started = any(
            step.kind == "settle" and step.id in journal.begun for phase in journal.plan.phases for step in phase.steps
        )
        blocked_note = (
            (
                "; remote clients may still be blocked on hosts where etcd is running (run "
                "`ip rule del pref 7` on each of those hosts to remove the block)"
            )
            if quiesce_started
            else ""
        )
        return f"no member's data was changed; completed steps: {'; '.join(done) or 'none'}{blocked_note}"
    if journal.state == journals.ROLLING_BACK:
        return "nothing is lost: both the old and the new data are kept"
    if journal.state == journals.FINISHED:
        return "the run has finished and was not rolled back; the old data has not been deleted"
    if journal.plan.lost:
        begun_kinds = {step.kind for phase in journal.plan.phases for step in phase.steps if step.id in journal.begun}
        state = "may already have been removed" if "remove member" in begun_kinds else "is still a member"
        return f"no member's data was changed; {journal.plan.lost} {state}"
    steps = [step for phase in journal.plan.phases for step in phase.steps if step.id in journal.begun]
    if staging.is_before_outage(journal):
        return "no member's data was changed, and this run has stopped neither etcd nor any service"
    if not registry.data_moved(journal):
        data = "no member's data was changed"
    elif journal.plan.kind == "start as is" and not any(step.kind == "join anew" for step in steps):
        data = "the data is still in place, and was copied before etcd could start on it"
    else:
        data = "the old data was set aside and none of it is lost"
    if hosts := [step.host for step in steps if step.kind == "put back keys"]:
        data += f"; certificates and keys from the backup may be in place on {', '.join(hosts)}"
    if repaired := dict.fromkeys(step.host for step in steps if step.kind in ("change address", "renew certificates")):
        data += f"; kubeadm's files may have been replaced on {', '.join(repaired)}, where the old ones are kept"
    return f"{data}; {_describe_fences(journal)}"


def _describe_fences(journal: Journal) -> str:
    """Describe the state of each member's fence according to the journal.

    If a step started but did not finish, its effect on the fence is reported as uncertain.
    """
    steps = [step for phase in journal.plan.phases for step in phase.steps]
    if not any(step.kind == "fence" and step.id in journal.begun for step in steps):
        return "this run has not fenced etcd yet"
    states = {step.member: "this run has not fenced etcd on {}" for step in steps if step.kind == "fence"}
    for step in (step for step in steps if step.id in journal.begun):
        done = step.id in journal.done
        if step.kind == "fence":
            states[step.member] = "etcd is fenced on {}" if done else "etcd may be fenced on {}"
        elif step.kind == "configure" and done:
            states[step.member] = "etcd is no longer fenced on {} and may be running"
        elif step.kind in ("configure", "join anew"):  # a failed rejoin is also journaled as done
            states[step.member] = "the fence may have been lifted on {}"
    for name in states:
        # If another machine worked on the run, only the member's own host has the member's journal lines.
        if journal.plan.member(name).host in (*journal.absent, *journal.left_out):
            states[name] = "the state of the fence on {} is unknown"
    return "; ".join(
        state.format(", ".join(name for name in states if states[name] == state))
        for state in dict.fromkeys(states.values())
    )


def skip_blocker(journal: Journal, hosts: Collection[str]) -> str:
    """Return the reason why a run cannot continue without ``hosts``, or an empty string if it can."""
    plan, moved = journal.plan, registry.data_moved(journal)
    begun_steps = [step for phase in plan.phases for step in phase.steps if step.id in journal.begun]
    if not moved and staging.lacks_record(journal, hosts):
        return (
            "the details of the recovery snapshot are recorded only on the host that built the snapshot and on "
            "the machine that started the run"
        )
    if stages_early(plan) and staging.builds_on(journal, hosts) and not staging.outlives_builder(journal, hosts):
        return "the restored db has not reached the other members, and a new restore must build it on one of them"
    if staging.needs_source_on(journal, hosts):
        return "the restored data comes from that host, and the run still has to read it"
    had_leader = any(step.kind in ("wait for a leader", "promote") and step.id in journal.done for step in begun_steps)
    # The outcome of a promotion may be unknown. Resuming without the new member will determine it.
    had_leader = had_leader or any(step.kind == "promote" and plan.replaced.host in hosts for step in begun_steps)
    return skip_host.skip_blocker(plan, hosts, moved=moved, established=had_leader)


def hint_after_promotion(journal: Journal, unavailable: Collection[str] = ()) -> str | Hint:
    """Return the hint for a replacement that cannot be rolled back because the new member is already a voter."""
    resume = suggest("resume", journal.plan.run)
    if not unavailable:
        return Hint("run ", resume, " to continue")
    resume_later = Hint(
        f"once {', '.join(unavailable)} {'is' if len(unavailable) == 1 else 'are'} working again, run ",
        resume.when("after the hosts are back", "host"),
    )
    if skip_blocker(journal, unavailable):
        return resume_later
    flags = repeated("--without", unavailable)
    return Hint(resume_later, "; otherwise, run ", resume.with_options(*flags), " to continue with the other hosts")


def hint_before_changes(plan: Plan, unavailable: Collection[str]) -> str | Hint:
    """Return the hint to show if hosts become unavailable before a run has changed anything.

    Return an empty string for a recovery that cannot continue without those hosts.
    """
    flags = repeated("--powered-off", unavailable)
    verb = "is" if len(unavailable) == 1 else "are"
    if plan.kind == "replace member" or plan.switches:
        rerun = f"once {', '.join(unavailable)} {verb} back, rerun this command"
        enough = not skip_host.skip_blocker(plan, unavailable, moved=False, established=False)
        return f"{rerun}; to continue with the other hosts, add `{join(flags)}`" if enough else rerun
    if skip_host.skip_blocker(plan, unavailable, moved=False, established=False):
        return ""
    return Hint(
        f"once {', '.join(unavailable)} {verb} back, rerun this command; ",
        f"if you are sure that {', '.join(unavailable)} {verb} powered off, run ",
        plan.fresh_start.with_options(*flags).when("if the hosts are powered off"),
        " to continue with the other hosts",
    )


def hint(journal: Journal, unavailable: Collection[str] = (), unwritable: Collection[str] = ()) -> str | Hint:
    """Return a hint that lists the commands that work in the run's current state.

    ``unavailable`` lists the hosts that have failed. ``unwritable`` is the subset that responds but cannot write to
    disk.
    """
    run, names = journal.plan.run, ", ".join(unavailable)
    hooks_left = journal.state == journals.FINISHED and not journal.successor and hooks_journal.pending(journal)
    hooks = (
        (
            Hint(
                "use ",
                suggest("hooks", run),
                " to run the remaining hooks (this machine has no record that they succeeded); ",
            )
        )
        if hooks_left
        else ""
    )
    if journal.plan.switches:
        return hooks + _power_hint(journal, unavailable)
    if journal.state == journals.ROLLING_BACK:
        return Hint("run ", suggest("rollback", run), " to continue the rollback")
    if journal.state == journals.FINISHED and journal.plan.kind == "replace member":
        return Hint(hooks, "run ", suggest("cleanup", run), " to delete the run's snapshot and any set-aside data")
    if journal.state == journals.FINISHED:
        return Hint(
            hooks,
            "run ",
            suggest("rollback", run),
            " to undo the run, or ",
            suggest("cleanup", run),
            " to keep its result and delete the old data",
        )
    if journal.state == journals.ROLLED_BACK and journal.discarded:
        return Hint(
            "the rollback set newer data aside; run ",
            suggest("rollback", run, "--undo"),
            " to restore that data, or ",
            suggest("recover"),
            " to start a new recovery without it",
        )
    if journal.state == journals.ROLLED_BACK:
        return Hint(
            "run ",
            journal.plan.fresh_start,
            " to start a new recovery, or ",
            suggest("cleanup", run),
            " to delete this run's set-aside data",
        )
    if any(step.kind == "promote" and step.id in journal.done for phase in journal.plan.phases for step in phase.steps):
        return hint_after_promotion(journal, unavailable)
    resume, rollback = suggest("resume", run), suggest("rollback", run)
    if not unavailable:
        return Hint("run ", resume, " to continue, or ", rollback, " to roll back")
    resume_later = Hint(
        f"once {names} {'is' if len(unavailable) == 1 else 'are'} working again, run ",
        resume.when("after the hosts are back", "host"),
    )
    remaining = [member for member in journal.plan.members if member.host not in unavailable]
    if not remaining:
        return Hint(resume_later, " to continue, or ", rollback, " to roll back")
    partial_rollback = Hint(rollback, " to roll back the available hosts (rerun it later for the rest)")
    # A new recovery can still read an unwritable disk, so it loses less than resuming without that host.
    source_readable = staging.builds_on(journal, unwritable) and not registry.data_moved(journal)
    if not skip_blocker(journal, unavailable) and not source_readable:
        flags = repeated("--without", unavailable)
        return Hint(
            resume_later,
            "; otherwise, run ",
            resume.with_options(*flags),
            " to continue with the other hosts, or ",
            partial_rollback,
        )
    quorum_holds = journal.plan.kind == "replace member" and (
        unwritable or (journal.plan.adds_member and journal.plan.replaced.host in unavailable)
    )
    if len(remaining) * 2 > len(journal.plan.members) and not quorum_holds:
        flags = ()
        for host in unavailable:
            flags += ("--without" if host in unwritable else "--powered-off", host)
        return Hint(
            resume_later,
            "; otherwise, run ",
            partial_rollback,
            ", then run ",
            journal.plan.fresh_start.with_options(*flags).when("after the previous command"),
            " to start over with the available hosts",
        )
    return Hint(resume_later, "; otherwise, run ", partial_rollback)


def _power_hint(journal: Journal, unavailable: Collection[str]) -> Hint:
    run = journal.plan.run
    if journal.state:
        return Hint(
            "run ",
            suggest("startup"),
            " to start the cluster, or ",
            suggest("shutdown"),
            " to stop it (add --poweroff to power off the machines too)",
        )
    flags = " ".join(f"--without {quote(host)}" for host in unavailable)
    skip_note = f" (add `{flags}` to use only the other hosts)" if unavailable else ""
    if journal.plan.kind == "startup":
        return Hint("run ", suggest("resume", run), f" to recheck the disks and continue{skip_note}")
    return Hint(
        "run ",
        suggest("resume", run),
        f" to continue{skip_note}, or ",
        suggest("rollback", run),
        " to cancel the shutdown and restart the cluster",
    )
