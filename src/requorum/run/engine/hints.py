"""What to type next: every state of a run has a command that leads out of it, whatever has failed since."""

import errno
from collections.abc import Collection, Sequence

from requorum.errors import Unreachable
from requorum.procedures.model import Plan, Step, host_of
from requorum.procedures.skip_host import refusal
from requorum.run.engine import registry, staging
from requorum.run.hooks import journal as hooks_journal
from requorum.run.state import journal as journals
from requorum.run.state.journal import Journal
from requorum.run.support.member_api import QuorumLost
from requorum.shellwords import quote

UNWRITABLE = (errno.EROFS, errno.ENOSPC, errno.EDQUOT, errno.EIO)


def sick_hosts(plan: Plan, failures: Sequence[tuple[Step, Exception]]) -> list[str]:
    """The hosts that are why steps failed, not what was to be done there: they cannot be reached, perhaps for a step on another
    host, their disk cannot be written to, or their etcd is what quorum lacks."""
    hosts = (host for step, err in failures for host in _sick(plan, step, err))
    return [host for host in dict.fromkeys(hosts) if host]


def _sick(plan: Plan, step: Step, err: Exception) -> tuple[str, ...]:
    if isinstance(err, QuorumLost):
        return err.hosts
    if isinstance(err, Unreachable):
        return err.hosts or (host_of(plan, step),)
    return (host_of(plan, step),) if isinstance(err, OSError) and err.errno in UNWRITABLE else ()


def unwritable_hosts(plan: Plan, failures: Sequence[tuple[Step, Exception]]) -> list[str]:
    """Those of the sick hosts that answer: only their disks cannot be written to."""
    return [host_of(plan, step) for step, err in failures if isinstance(err, OSError) and err.errno in UNWRITABLE]


def has_changed(journal: Journal) -> bool:
    """Whether a run has done more than to lock its members, and it was not taken back."""
    begun = [step for phase in journal.plan.phases for step in phase.steps if step.id in journal.begun]
    return journal.state != journals.ROLLED_BACK and any(step.kind != "lock" for step in begun)


def changed(journal: Journal) -> str:
    """What is and is not changed where a run stands."""
    if journal.plan.switches:
        done = [
            phase.title for phase in journal.plan.phases[1:] if all(step.id in journal.done for step in phase.steps)
        ]
        settling = any(
            step.kind == "settle" and step.id in journal.begun for phase in journal.plan.phases for step in phase.steps
        )
        shut = (
            "; an etcd that still runs may be closed to other machines (ip rule del pref 7 opens it)"
            if settling
            else ""
        )
        return f"no member's data was changed; done so far: {'; '.join(done) or 'nothing'}{shut}"
    if journal.state == journals.ROLLING_BACK:
        return "nothing is lost: old and new data are both kept"
    if journal.state == journals.FINISHED:
        return "the run stays finished; the old data is kept"
    if journal.plan.lost:
        begun = {step.kind for phase in journal.plan.phases for step in phase.steps if step.id in journal.begun}
        state = "may be removed already" if "remove member" in begun else "is still a member"
        return f"no member's data was changed; {journal.plan.lost} {state}"
    moved = registry.data_moved(journal)
    data = "data was set aside, nothing of it is lost" if moved else "no member's data was changed"
    fences = [step for phase in journal.plan.phases for step in phase.steps if step.kind == "fence"]
    if not any(step.id in journal.begun for step in fences):
        return f"{data}; this run has not fenced etcd yet"
    return f"{data}; etcd is fenced where it was not started"


def why_not_without(journal: Journal, hosts: Collection[str]) -> str:
    """Why a run cannot go on without some hosts; empty where it can."""
    plan, moved = journal.plan, registry.data_moved(journal)
    begun = [step for phase in plan.phases for step in phase.steps if step.id in journal.begun]
    if not moved and staging.lacks_record(journal, hosts):
        return "the source was built there, and only that host and the machine that began the run know what was built"
    led = any(step.kind in ("wait for a leader", "promote") and step.id in journal.done for step in begun)
    # Nobody may know how a promotion ended: whoever goes on without the new member finds out.
    led = led or any(step.kind == "promote" and plan.replaced.host in hosts for step in begun)
    return refusal(plan, hosts, moved=moved, led=led)


def hint_votes(journal: Journal, gone: Collection[str] = ()) -> str:
    """What to type where a new member votes, so that there is nothing to go back to."""
    on = f"requorum resume {journal.plan.run}"
    if not gone:
        return f"{on} goes on"
    once = f"once {', '.join(gone)} {'is' if len(gone) == 1 else 'are'} well again: {on}"
    if why_not_without(journal, gone):
        return once
    return f"{once}; else {on}{''.join(f' --without {quote(host)}' for host in gone)} goes on with the others"


def hint_unbegun(plan: Plan, gone: Collection[str]) -> str:
    """What to type where hosts went before anything was changed, and their run with them; empty where the others are too few."""
    off = "".join(f" --powered-off {quote(host)}" for host in gone)
    are = "is" if len(gone) == 1 else "are"
    if plan.kind == "replace member" or plan.switches:
        again = f"once {', '.join(gone)} {are} back, rerun this command"
        enough = not refusal(plan, gone, moved=False, led=False)
        return f"{again}; to go on with the others, add{off}" if enough else again
    if refusal(plan, gone, moved=False, led=False):
        return ""
    return f"if {', '.join(gone)} {are} certainly off: requorum recover{off} goes on with the others"


def hint(journal: Journal, gone: Collection[str] = (), unwritable: Collection[str] = ()) -> str:
    """The commands that work now, where some hosts are ``gone``; those of them that are ``unwritable`` answer all the same."""
    run, names = journal.plan.run, ", ".join(gone)
    hooks_left = journal.state == journals.FINISHED and not journal.successor and hooks_journal.pending(journal)
    hooks = f"requorum hooks {run} runs the hooks that have not succeeded from this machine; " if hooks_left else ""
    if journal.plan.switches:
        return hooks + _hint_power(journal, gone)
    if journal.state == journals.ROLLING_BACK:
        return f"requorum rollback {run} goes on"
    if journal.state == journals.FINISHED:
        return f"{hooks}requorum rollback {run} puts everything back, requorum cleanup {run} removes the old data"
    if journal.state == journals.ROLLED_BACK and journal.discarded:
        return (
            f"its rollback set newer data aside: requorum rollback {run} --undo brings that back, requorum recover begins a "
            f"new run without it"
        )
    if journal.state == journals.ROLLED_BACK:
        return f"requorum recover begins a new run, requorum cleanup {run} removes what this one kept"
    if any(step.kind == "promote" and step.id in journal.done for phase in journal.plan.phases for step in phase.steps):
        return hint_votes(journal, gone)
    on, off = f"requorum resume {run}", f"requorum rollback {run}"
    if not gone:
        return f"{on} goes on, {off} puts everything back"
    once = f"once {names} {'is' if len(gone) == 1 else 'are'} well again: {on}"
    left = [member for member in journal.plan.members if member.host not in gone]
    if not left:
        return f"{once} goes on, {off} puts everything back"
    back = f"{off} puts back what can be put back now, and the rest when it is typed again"
    # A new recovery can still read a disk that is only unwritable, so it loses less than this run would without it.
    source_readable = staging.builds_on(journal, unwritable) and not registry.data_moved(journal)
    if not why_not_without(journal, gone) and not source_readable:
        without = "".join(f" --without {quote(host)}" for host in gone)
        return f"{once}; else {on}{without} goes on with the others, or {back}"
    quorum_holds = journal.plan.kind == "replace member" and (
        unwritable or (journal.plan.adds_member and journal.plan.replaced.host in gone)
    )
    if len(left) * 2 > len(journal.plan.members) and not quorum_holds:
        flags = "".join(f" --{'without' if host in unwritable else 'powered-off'} {quote(host)}" for host in gone)
        return f"{once}; else {back}, and requorum recover{flags} then begins anew with the others"
    return f"{once}; else {back}"


def _hint_power(journal: Journal, gone: Collection[str]) -> str:
    run = journal.plan.run
    if journal.state:
        return "requorum startup switches everything on, requorum shutdown off (with --poweroff the machines, too)"
    others = f" ({' '.join(f'--without {quote(host)}' for host in gone)}: with the others)" if gone else ""
    if journal.plan.kind == "startup":
        return f"requorum resume {run} judges the disks again, and goes on{others}"
    return f"requorum resume {run} goes on{others}, requorum rollback {run} switches everything back on"
