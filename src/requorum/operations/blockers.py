"""Find what keeps a cluster from running normally: unfinished runs, fences and locks. Name the command that clears each."""

import datetime
import re
import time
from collections.abc import Collection, Iterator, Sequence

from requorum import shellwords
from requorum.deployments.run_names import SHUTDOWN, held_by, is_power_run
from requorum.deployments.values import BY_HAND
from requorum.evidence.leftovers import FoundRun, Leftovers
from requorum.evidence.model import MemberEvidence
from requorum.inventory.inventory import neighbours
from requorum.operations.hosts import ClusterAccess
from requorum.procedures.replace import serves
from requorum.proof import advice
from requorum.reports.status import Item
from requorum.reports.survey import SurveyAndVerdict
from requorum.run.state import journal, takeover, traces
from requorum.run.state.traces import Standing
from requorum.verdict import model


class Blockers:
    """One reading of the hosts' fences and locks. ``options`` name the hosts in the commands that it suggests."""

    def __init__(self, world: ClusterAccess, judged: SurveyAndVerdict, options: Sequence[str] = ()) -> None:
        self.world, self.survey, self.verdict, self.options = world, judged.survey, judged.verdict, options
        self.has_quorum = judged.verdict.kind in (model.HEALTHY, model.REPLACE_MEMBERS)
        self.places = traces.places(self.survey)
        self.fences = traces.fences(self.survey)
        self.locks = traces.locks(world.connections, self.places)
        self._standings: dict[str, Standing] = {}
        self._neighbours: dict[str, tuple[str, bool]] = {}
        self._note_neighbours({fence.run for fence in self.fences})

    def items(self) -> list[Item]:
        """Return the unfinished runs that hold a fence or a lock, then the fences, then the locks."""
        holding = sorted({held.run for held in self.fences} | {held.run for held in self.locks})
        return [
            *(self.unfinished(run) for run in holding if self.is_unfinished(run)),
            *self._fence_items(),
            *self._lock_items(),
        ]

    def standing(self, run: str) -> Standing:
        """Return how far a run has come."""
        if run not in self._standings:
            members = sum("etcd" in host.roles and not host.assumed for host in self.world.inventory.hosts)
            of = max(members, len(self.survey.members))
            self._standings[run] = traces.standing(self.world.connections, self.places, run, of=of)
        return self._standings[run]

    def is_live(self, run: str) -> bool:
        """Return whether a run is at work now, on this cluster or on another one on the same hosts."""
        return any(held.live for held in self.locks if held.run == run) or self._neighbours.get(run, ("", False))[1]

    def is_holding(self, run: str) -> bool:
        """Return whether a run has a fence or a lock."""
        return any(fence.run == run for fence in self.fences) or any(held.run == run for held in self.locks)

    def note_neighbours(self, runs: Collection[str]) -> None:
        """Find out which of these runs belong to the inventory's other clusters. Runs with a fence are known already."""
        self._note_neighbours({run for run in runs if not self.is_holding(run) and not self.standing(run).hosts})

    def is_neighbours(self, run: str) -> bool:
        """Return whether a run with a fence, or one given to :meth:`note_neighbours`, belongs to another cluster."""
        return run in self._neighbours

    def is_unfinished(self, run: str) -> bool:
        """Return whether a run of this cluster is at work, or waits to be resumed or rolled back."""
        if not run or run.startswith(BY_HAND) or held_by(run) or run in self._neighbours:
            return False
        return self.is_live(run) or not (self.standing(run).ended or self.standing(run).forgotten)

    def unfinished(self, run: str) -> Item:
        """Describe an unfinished run."""
        holder = next((held.holder for held in self.locks if held.run == run), "")
        if self.is_live(run):
            what = f"is in progress on {holder}"
        elif self.standing(run).state == journal.ROLLING_BACK:
            what = "is partly rolled back"
        else:
            what = "was interrupted" + (f" (it last ran on {holder})" if holder else "")
        command = self.finishing(run)
        return Item(
            kind="unfinished-run",
            host="",
            run=run,
            what=what,
            age_seconds=age(run),
            command=command,
            live=self.is_live(run),
        )

    def finishing(self, run: str) -> str:
        """Return the command that ends an unfinished run; none while it is live."""
        if self.is_live(run):
            return ""
        held = [held for held in self.locks if held.run == run]
        if is_power_run(run):
            if not held:
                return self.typed("rollback" if run.endswith(SHUTDOWN) else "resume", run)
            # Without Python a host cannot show that the holder's connection is gone.
            unsure = any(lock.needs_take_over and not self.world.connections[lock.host].has_python for lock in held)
            return self.typed("startup", *["--take-over"] * unsure)
        if (member := self.awaited(run)) and self._is_followed(run):
            return self.typed("member", "replace", member.name)
        command = "rollback" if self.standing(run).state == journal.ROLLING_BACK else "resume"
        return self.typed(command, run, *["--take-over"] * any(lock.needs_take_over for lock in held))

    def awaited(self, run: str) -> MemberEvidence | None:
        """Return the only member that a partial rollback has skipped, if it is down while most others serve.

        The verdict may be undecided then: until the rollback reaches that member, its disk is ahead of theirs.
        """
        most_serve = 2 * sum(map(serves, self.survey.members)) > len(self.survey.members)
        if not most_serve or is_power_run(run) or self.standing(run).state != journal.ROLLING_BACK:
            return None
        held = [held for held in self.locks if held.run == run]
        # A host that was down when the rollback began has no lock, and no record of it.
        skipped = {host for host, kept in self.kept_runs() if kept.run == run and kept.state != journal.ROLLING_BACK}
        skipped |= {lock.host for lock in held}
        if any(lock.needs_take_over for lock in held):
            return None
        return next((member for member in self.survey.members if skipped == {member.host} and not serves(member)), None)

    def kept_runs(self) -> list[tuple[str, FoundRun]]:
        """Return each member's host with each run that keeps files there."""
        found = [(member.host, member.around) for member in self.survey.members]
        return [(host, kept) for host, around in found if isinstance(around, Leftovers) for kept in around.runs]

    def _is_followed(self, run: str) -> bool:
        """Return whether a later run has finished. A skipped member then needs more than the rest of this run's rollback."""
        later = {kept.run for _, kept in self.kept_runs() if kept.run > run and not is_power_run(kept.run)}
        return any(self.standing(other).state == journal.FINISHED for other in later)

    def releasing(self, run: str, host: str, *, etcd_fenced: bool = False) -> str:
        """Return the command that removes a run's fences, lock and pins from a host."""
        if run in self._neighbours:
            cluster, live = self._neighbours[run]
            return "" if live else self.typed("status", "--cluster", cluster)
        if run.startswith(BY_HAND):
            return self.typed("fence", "--lift")
        if self.is_unfinished(run):
            return self.finishing(run)
        if self.is_unfinished(held_by(run)) and self._all_answer() and not self._is_followed(held_by(run)):
            return self.finishing(held_by(run))
        if is_power_run(run):
            return self.typed("startup")
        down = next((member for member in self.survey.members if member.host == host and not serves(member)), None)
        if down and (etcd_fenced or (self.has_quorum and host in self.standing(run).hosts)):
            return self.way_back(down.name)
        return self.typed("fence", "--lift", *([] if self.standing(run).agreed else ["--run", run]))

    def way_back(self, member: str) -> str:
        """Return the command that brings back a member that does not serve."""
        tools = self.world.programs.folder if self.world.programs else ""
        return self.typed(*advice.way_back(self.survey, self.verdict, member, tools))

    def _all_answer(self) -> bool:
        return not self.verdict.unsurveyed and all(member.reachable for member in self.survey.members)

    def typed(self, *words: str) -> str:
        """Return a command line for these hosts."""
        options = [*self.options]
        if "--cluster" in words and "--cluster" in options:
            del options[options.index("--cluster") : options.index("--cluster") + 2]
        return shellwords.requorum(*words, *options)

    def origin(self, run: str) -> str:
        """Return a phrase that says what has become of the run that left something."""
        if run.startswith(BY_HAND):
            return "`requorum fence`"
        if held_by(run):
            return f"the partial rollback of run {held_by(run)} (a member with newer data could join)"
        if run in self._neighbours:
            return f"a run of the cluster {self._neighbours[run][0]}"
        if self.is_unfinished(run):
            return "a run in progress" if self.is_live(run) else "an unfinished run"
        if not self.standing(run).hosts:
            return "a run that no member knows (it was cleaned up, or belongs to another cluster on this host)"
        if self.standing(run).forgotten:
            return "a run that most members do not know"
        return "a shutdown" if run.endswith(SHUTDOWN) else "a run that has ended"

    def _fence_items(self) -> Iterator[Item]:
        for fence in self.fences:
            yield Item(
                kind="fence",
                host=fence.host,
                run=fence.run,
                what=f"{', '.join(fence.programs)} fenced by {self.origin(fence.run)}",
                age_seconds=age(fence.run),
                command=self.releasing(fence.run, fence.host, etcd_fenced=fence.of_etcd),
                live=self.is_live(fence.run),
            )

    def _lock_items(self) -> Iterator[Item]:
        for held in self.locks:
            fenced = any(fence.of_etcd for fence in self.fences if (fence.host, fence.run) == (held.host, held.run))
            yield Item(
                kind="lock",
                host=held.host,
                run=held.run,
                what=f"{held.fault}; remove it only if no run is in progress"
                if held.fault
                else f"locked by {self.origin(held.run)}",
                age_seconds=age(held.run),
                command=shellwords.join(["rm", held.path])
                if held.fault
                else self.releasing(held.run, held.host, etcd_fenced=fenced),
                live=held.live,
                paths=(held.path,),
            )

    def _note_neighbours(self, runs: set[str]) -> None:
        """The inventory's other clusters share kubelet, the control plane and their images with this one."""
        own = {fence.run for fence in self.fences if fence.of_etcd} | {held.run for held in self.locks}
        foreign = runs - own
        reached = {host.name for host in self.survey.hosts if not host.unreachable}
        connections = self.world.connections
        for name, inventory in neighbours(self.world.inventory).items() if foreign else ():
            members = takeover.members_on([host for host in inventory.hosts if host.name in reached], connections)
            places = [(told.host, told.place) for told in members if told.place]
            live = {held.run for held in traces.locks(connections, places) if held.live}
            fenced = {told.deployment.fenced_by for told in members if told.deployment}
            for run in foreign:
                if run in fenced or traces.standing(connections, places, run, of=len(members)).hosts:
                    self._neighbours[run] = (name, run in live)


def age(run: str) -> int | None:
    """Return the seconds since a run began, by the time in its name; None if it has none, or that is in the future."""
    stamp = re.search(r"\d{8}-\d{6}", run)
    try:
        began = datetime.datetime.strptime(f"{stamp[0] if stamp else ''}Z", "%Y%m%d-%H%M%S%z")
    except ValueError:
        return None
    seconds = int(time.time() - began.timestamp())
    return seconds if seconds >= 0 else None
