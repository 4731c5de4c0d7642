"""Find the unfinished runs, fences and locks that block a cluster, and the command that clears each of them."""

import datetime
import re
import time
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from functools import cached_property

from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.shell import shellwords
from requorum.deployments.run_names import SHUTDOWN, held_by, is_power_run
from requorum.deployments.values import MANUAL_FENCE_PREFIX
from requorum.inventory.inventory import other_clusters
from requorum.operations.hosts import ClusterAccess
from requorum.operations.support.probes import first_response
from requorum.plans import names, purposes
from requorum.plans.choices import Choices
from requorum.plans.guidance import next_step
from requorum.plans.guidance.actions import NO_ANSWERS, Answers, Leftover, Situation
from requorum.plans.replace import is_serving_voter
from requorum.reports.status import Item
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.state import journal, takeover, traces
from requorum.runs.state.traces import RunStatus
from requorum.survey.evidence.leftovers import LeftoverRun
from requorum.survey.evidence.model import MemberEvidence
from requorum.verdict.checks.leftovers import unfinished_run_findings


class Blockers:
    """A point-in-time view of the fences and locks on a cluster's hosts.

    - ``judged``: a current survey of the cluster, with its verdict.
    - ``options``: the command-line options that select these hosts. They are appended to suggested commands.
    - ``choices``: what the operator has declared, such as the hosts that are powered off.
    """

    def __init__(
        self,
        world: ClusterAccess,
        judged: SurveyAndVerdict,
        options: Sequence[str] = (),
        choices: Choices = NO_ANSWERS.choices,
    ) -> None:
        self._choices = choices
        self.world, self.survey, self.verdict, self.options = world, judged.survey, judged.verdict, options
        self.has_quorum = judged.verdict.has_quorum
        self.places = traces.member_layouts(self.survey)
        self.fences = traces.fences(self.survey)
        self.locks = traces.locks(world.connections, self.places)
        self._items: list[Item] | None = None
        self._standings: dict[str, RunStatus] = {}
        self._neighbours: dict[str, tuple[str, bool]] = {}
        self._record_neighbors({fence.run for fence in self.fences})

    def items(self) -> list[Item]:
        """Return the status items in this order: unfinished runs, fences, locks.

        An unfinished run is included only if it holds a fence or a lock.
        """
        if self._items is None:
            holding = sorted({fence.run for fence in self.fences} | {lock.run for lock in self.locks})
            unfinished = [self.unfinished(run) for run in holding if self.is_unfinished(run)]
            self._items = [*unfinished, *self._fence_items(), *self._lock_items()]
        return [*self._items]

    def is_intended(self, item: Item) -> bool:
        """Return whether an item is the fence that a finished drill leaves on the controllers."""
        fences = [fence for fence in self.fences if (fence.host, fence.run) == (item.host, item.run)]
        return item.kind == "fence" and any(map(self._is_held_by_drill, fences))

    def _is_held_by_drill(self, fence: traces.Fence) -> bool:
        return purposes.is_held_by_drill(self.survey, fence.programs) and not self.is_unfinished(fence.run)

    def situation(self, answers: Answers = NO_ANSWERS) -> Situation:
        """Return the facts from which the next action is chosen."""
        items = [item for item in self.items() if not self.is_intended(item)]
        # A run that has lost its fences and locks still blocks a recovery if it has set data aside.
        unlisted = [run for run in unfinished_run_findings(self.survey) if not self.is_holding(run)]
        items += [self.unfinished(run) for run in unlisted if self.is_unfinished(run)]
        leftovers = tuple(map(_as_leftover, items))
        return replace(self._facts(), answers=answers, leftovers=leftovers, silent_unlisted=self._silent_unlisted())

    def _silent_unlisted(self) -> tuple[str, ...]:
        """Return the members without a listed host that neither this machine nor any host can connect to."""
        lists = (
            member.known_live.members
            for member in self.survey.members
            if member.known_live and member.known_live.leader
        )
        peers = names.peers_without_host(self.survey, max(lists, key=len, default=()))
        surveyed = {member.name for member in self.survey.members}
        return tuple(
            peer.name if peer.name and peer.name not in surveyed else f"{peer.id:x}"
            for peer in peers
            if not first_response(self.world, self.survey, (*peer.peer_urls, *peer.client_urls))
        )

    def _facts(self) -> Situation:
        return Situation(
            survey=self.survey,
            verdict=self.verdict,
            inventory=self.world.inventory,
            bin_dir=self.world.programs.folder if self.world.programs else "",
            has_key=bool(self.world.where.identities),
        )

    def standing(self, run: str) -> RunStatus:
        """Return a run's state as recorded on the reachable members."""
        if run not in self._standings:
            members = sum("etcd" in host.roles and not host.assumed for host in self.world.inventory.hosts)
            cluster_size = max(members, len(self.survey.members))
            self._standings[run] = traces.read_status(self.world.connections, self.places, run, total=cluster_size)
        return self._standings[run]

    def is_live(self, run: str) -> bool:
        """Return whether a run is in progress, either on this cluster or on another cluster that shares its hosts."""
        return any(lock.live for lock in self.locks if lock.run == run) or self._neighbours.get(run, ("", False))[1]

    def is_holding(self, run: str) -> bool:
        """Return whether a run holds a fence or a lock."""
        return any(fence.run == run for fence in self.fences) or any(lock.run == run for lock in self.locks)

    def note_neighbours(self, runs: Collection[str]) -> None:
        """Look up which of ``runs`` belong to other clusters, and cache the result for :meth:`is_neighbours`."""
        self._record_neighbors({run for run in runs if not self.is_holding(run) and not self.standing(run).hosts})

    def is_neighbours(self, run: str) -> bool:
        """Return whether a run belongs to another cluster.

        The result is valid only if the run holds a fence or was passed to :meth:`note_neighbours`.
        """
        return run in self._neighbours

    def is_unfinished(self, run: str) -> bool:
        """Return whether a run of this cluster is in progress, or still needs to be resumed or rolled back."""
        if not run or run.startswith(MANUAL_FENCE_PREFIX) or held_by(run) or run in self._neighbours:
            return False
        return self.is_live(run) or not (self.standing(run).ended or self.standing(run).forgotten)

    def unfinished(self, run: str) -> Item:
        """Return the status item for an unfinished run."""
        holder = next((lock.holder for lock in self.locks if lock.run == run), "")
        if self.is_live(run):
            description = f"is in progress on {holder}"
        elif self.standing(run).state == journal.ROLLING_BACK:
            description = "is partially rolled back"
        else:
            description = "was interrupted" + (f" (last active on {holder})" if holder else "")
        words = self._finishing_words(run)
        resumes = words[:1] == ("resume",) and not is_power_run(run)
        return Item(
            kind="unfinished-run",
            host="",
            run=run,
            what=description,
            age_seconds=run_age(run),
            command=self.finishing(run),
            rollback_preview=f"{self.typed('rollback', *words[1:]).text} --dry-run" if resumes else "",
            live=self.is_live(run),
        )

    def finishing(self, run: str) -> str | Hint:
        """Return the command that the operator should use to resolve an interrupted run, such as ``requorum resume``.

        Return an empty string if a requorum process is still executing the run.
        """
        words = self._finishing_words(run)
        return self.typed(*words) if words else ""

    def _finishing_words(self, run: str) -> tuple[str, ...]:
        if self.is_live(run):
            return ()
        locks = [lock for lock in self.locks if lock.run == run]
        if is_power_run(run):
            if not locks:
                return ("rollback" if run.endswith(SHUTDOWN) else "resume", run)
            # A host without Python cannot detect that the lock holder has disconnected.
            unsure = any(lock.needs_take_over and not self.world.connections[lock.host].has_python for lock in locks)
            return ("startup", *["--take-over"] * unsure)
        if (member := self.awaited(run)) and self._has_finished_successor(run):
            return ("member", "replace", member.name)
        command = "rollback" if self.standing(run).state == journal.ROLLING_BACK else "resume"
        return (command, run, *["--take-over"] * any(lock.needs_take_over for lock in locks))

    def awaited(self, run: str) -> MemberEvidence | None:
        """Return the member that a partial rollback is waiting for, or None.

        A member is returned only if it is the last one to be rolled back, it is down, and a majority of the members are
        serving.
        """
        # The verdict is no use here: it may be undecided while the skipped member's disk is ahead of the others.
        majority_serving = 2 * sum(map(is_serving_voter, self.survey.members)) > len(self.survey.members)
        if not majority_serving or is_power_run(run) or self.standing(run).state != journal.ROLLING_BACK:
            return None
        locks = [lock for lock in self.locks if lock.run == run]
        # A host that was down when the rollback started has neither a lock nor a record of the rollback.
        skipped = {
            host for host, stored in self.kept_runs() if stored.run == run and stored.state != journal.ROLLING_BACK
        }
        skipped |= {lock.host for lock in locks}
        if any(lock.needs_take_over for lock in locks):
            return None
        return next(
            (member for member in self.survey.members if skipped == {member.host} and not is_serving_voter(member)),
            None,
        )

    def kept_runs(self) -> list[tuple[str, LeftoverRun]]:
        """Return a (host, run) pair for each run that has files on a member's host."""
        members = self.survey.members
        return [(member.host, run) for member in members if member.known_around for run in member.known_around.runs]

    def _has_finished_successor(self, run: str) -> bool:
        """Return whether any finished recovery or member replacement started later than ``run``."""
        later = {stored.run for _, stored in self.kept_runs() if stored.run > run and not is_power_run(stored.run)}
        return any(self.standing(other).state == journal.FINISHED for other in later)

    def releasing(self, run: str, host: str, *, etcd_fenced: bool = False) -> str | Hint:
        """Return the command that clears a run's fences and lock from a host and unpins its container images.

        Set ``etcd_fenced`` if the run has fenced etcd on that host. The result is empty while the run is in progress.
        """
        if run in self._neighbours:
            cluster, live = self._neighbours[run]
            return "" if live else self.typed("status", "--cluster", cluster)
        run = self._controlling_run(run, host)
        if run.startswith(MANUAL_FENCE_PREFIX):
            return self.typed("fence", "--lift")
        if self.is_unfinished(run):
            return self.finishing(run)
        if (
            self.is_unfinished(held_by(run))
            and self._all_reachable()
            and not self._has_finished_successor(held_by(run))
        ):
            return self.finishing(held_by(run))
        if is_power_run(run):
            return self.typed("startup")
        down = next(
            (member for member in self.survey.members if member.host == host and not is_serving_voter(member)), None
        )
        if down and (etcd_fenced or (self.has_quorum and host in self.standing(run).hosts)):
            return self.way_back(down.name)
        return self.typed("fence", "--lift", *([] if self.standing(run).agreed else ["--run", run]))

    def _controlling_run(self, run: str, host: str) -> str:
        """Return the ID of the run that determines when the fence set by ``run`` can be lifted.

        This is normally ``run`` itself. If ``run`` is a manual fence that must stay until an unfinished run ends,
        return the unfinished run instead.
        """
        if not run.startswith(MANUAL_FENCE_PREFIX) or run in self._neighbours:
            return run
        for lock in self.locks:
            # A partial rollback is done with the hosts that it has unlocked.
            if (
                self.is_unfinished(lock.run)
                and not is_power_run(lock.run)
                and (lock.host == host or self.standing(lock.run).state != journal.ROLLING_BACK)
            ):
                return lock.run
        return run

    def way_back(self, member: str) -> str | Hint:
        """Return the command that puts a member back in service."""
        return self.typed(*(word for word in next_step.for_member(self._facts(), member).args if word != "--"))

    @cached_property
    def before_cleanup(self) -> Hint | None:
        """The command to run instead of a cleanup, if the cluster has no leader."""
        if self.has_quorum:
            return None
        command = next_step.before_cleanup(self.situation(Answers(choices=self._choices)))
        return self.typed(*command.args) if command else None

    def _all_reachable(self) -> bool:
        return not self.verdict.unsurveyed and all(member.reachable for member in self.survey.members)

    def typed(self, *words: str) -> Hint:
        """Return a requorum command line with the arguments ``words``, followed by the host selection options."""
        options = [*self.options]
        if "--cluster" in words and "--cluster" in options:
            del options[options.index("--cluster") : options.index("--cluster") + 2]
        if words[:2] == ("member", "replace"):
            words = (*words[:2], *shellwords.operands(*words[2:]))
        command = suggest(*words).with_options(*options)
        return Hint(command.command, first=command)  # a report shows the line without backticks

    def origin(self, run: str) -> str:
        """Describe the run that owns a fence or lock as a noun phrase, such as "an unfinished run"."""
        if run.startswith(MANUAL_FENCE_PREFIX):
            return "`requorum fence`"
        if held_by(run):
            return (
                f"the partial rollback of run {held_by(run)} (the fence keeps a member with newer data from "
                "joining the rolled-back cluster)"
            )
        if run in self._neighbours:
            return f"a run of cluster {self._neighbours[run][0]}"
        if self.is_unfinished(run):
            return "a run in progress" if self.is_live(run) else "an unfinished run"
        if not self.standing(run).hosts:
            return (
                "a run that no member has a record of (it was already cleaned up, or belongs to another cluster on "
                "this host)"
            )
        if self.standing(run).forgotten:
            return "a run that most members have no record of"
        return "a shutdown" if run.endswith(SHUTDOWN) else "a run that has ended"

    def _fence_items(self) -> Iterator[Item]:
        for fence in self.fences:
            origin = "manually" if fence.run.startswith(MANUAL_FENCE_PREFIX) else f"by {self.origin(fence.run)}"
            if self._is_held_by_drill(fence):
                origin = "by a drill, so that nothing acts on the original's cloud resources"
            yield Item(
                kind="fence",
                host=fence.host,
                run=fence.run,
                what=f"{', '.join(fence.programs)} fenced {origin}",
                age_seconds=run_age(fence.run),
                command=self.releasing(fence.run, fence.host, etcd_fenced=fence.of_etcd),
                live=self.is_live(self._controlling_run(fence.run, fence.host)),
            )

    def _lock_items(self) -> Iterator[Item]:
        for lock in self.locks:
            fenced = any(fence.of_etcd for fence in self.fences if (fence.host, fence.run) == (lock.host, lock.run))
            yield Item(
                kind="lock",
                host=lock.host,
                run=lock.run,
                what=f"{lock.fault}; remove the lock file only if no run is in progress"
                if lock.fault
                else f"locked by {self.origin(lock.run)}",
                age_seconds=run_age(lock.run),
                command=shellwords.join(["rm", lock.path])
                if lock.fault
                else self.releasing(lock.run, lock.host, etcd_fenced=fenced),
                on_host=bool(lock.fault),
                live=lock.live,
                paths=(lock.path,),
            )

    def _record_neighbors(self, runs: set[str]) -> None:
        """Record which of ``runs`` belong to other etcd clusters on the same hosts."""
        own = {fence.run for fence in self.fences if fence.of_etcd} | {lock.run for lock in self.locks}
        foreign = runs - own
        reached = {host.name for host in self.survey.hosts if not host.unreachable}
        connections = self.world.connections
        for name, inventory in other_clusters(self.world.inventory).items() if foreign else ():
            members = takeover.members_on([host for host in inventory.hosts if host.name in reached], connections)
            places = [(member.host, member.layout) for member in members if member.layout]
            live = {lock.run for lock in traces.locks(connections, places) if lock.live}
            fenced = {member.deployment.fenced_by for member in members if member.deployment}
            for run in foreign:
                if run in fenced or traces.read_status(connections, places, run, total=len(members)).hosts:
                    self._neighbours[run] = (name, run in live)


def _as_leftover(item: Item) -> Leftover:
    text = f"{item.host}: {item.what}" if item.host else f"run {item.run} {item.what}"
    return Leftover(kind=item.kind, run=item.run, text=text, command=item.suggestion)


def run_age(run: str) -> int | None:
    """Return a run's age in seconds from the timestamp in its ID, or None if the timestamp is missing or in the future."""
    stamp = re.search(r"\d{8}-\d{6}", run)
    try:
        start = datetime.datetime.strptime(f"{stamp[0] if stamp else ''}Z", "%Y%m%d-%H%M%S%z")
    except ValueError:
        return None
    seconds = int(time.time() - start.timestamp())
    return seconds if seconds >= 0 else None
