"""The journal of a run: one JSON line before each action and one after it, each on disk before anything goes on.

It lies in the operator's state folder, and each member's part also on that member, beside the files that the run set
aside there. A host is believed about itself: what one of them says of another, or alone of the cluster, does not count.
"""

import datetime
import errno
import functools
import getpass
import json
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from requorum import decoding, legacy
from requorum.errors import RequorumError, UsageError
from requorum.evidence import codec
from requorum.hosts.connection import Connection, Connections, LocalConnection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import append_only, files
from requorum.procedures.effective_plan import Decision, LastLook, in_force
from requorum.procedures.model import Plan, PlanMember, StepKind, work_of
from requorum.procedures.skip_host import without
from requorum.run.state import formats
from requorum.run.state.journal_merge import Line, believed
from requorum.shellwords import quote
from requorum.state import state_folder

_RUN_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]*")
BEGIN, DONE, FAILED, UNDONE = "begin", "done", "failed", "undone"
FINISHED, ROLLING_BACK, ROLLED_BACK = "finished", "rolling back", "rolled back"
LEFT_OUT, DISCARDING, SUPERSEDED = "left out", "discarding", "superseded"
ROOM = 1 << 20
"""Bytes to which a journal may grow whatever fills the disk: its longest lines, decision and proof, have some kilobytes."""
R = TypeVar("R")
_ONE_WAY = ("", FINISHED, ROLLING_BACK, ROLLED_BACK)
"""A run's state never goes back: of what several machines wrote down, the furthest counts, in whatever order it is read."""


@functools.cache
def operator_here() -> str:
    """Who runs this, as ``user@machine``; under sudo, who called that."""
    try:
        user = os.environ.get("SUDO_USER") or getpass.getuser()
    except (KeyError, OSError):
        user = f"uid {os.getuid()}"
    return f"{user}@{os.uname().nodename}"


@dataclass(slots=True)
class Journal:
    """An open journal and what it says so far.

    ``plan`` is the one in force: what the operator ``agreed`` to, until the fenced disks were read again. ``absent`` are hosts
    that cannot be asked now, and why; ``left_out`` those without which the run goes on for good. ``operators`` says when each
    ``user@machine`` first wrote to it, ``reached`` when each kind of event first came. ``discarded`` are the writes that a
    rollback was allowed to take out of service. ``successor`` is the run that has taken this one over, and so ended it.
    ``superseded`` has the later runs that have been cleaned up, each with what it recorded here.
    """

    folder: Path
    plan: Plan
    connections: Connections | None = None
    done: dict[str, Any] = field(default_factory=dict)
    begun: set[str] = field(default_factory=set)
    undone: set[str] = field(default_factory=set)
    state: str = ""
    last_sign: str = ""
    discarded: int = 0
    successor: str = ""
    superseded: dict[str, Any] = field(default_factory=dict)
    operators: dict[str, str] = field(default_factory=dict)
    reached: dict[str, str] = field(default_factory=dict)
    absent: dict[str, str] = field(default_factory=dict)
    left_out: dict[str, str] = field(default_factory=dict)
    agreed: Plan = field(init=False)

    def __post_init__(self) -> None:
        self.agreed = self.plan

    @property
    def path(self) -> Path:
        """The file."""
        return self.folder / "journal.jsonl"

    def write(self, event: str, step: str = "", member: str = "", *, here_only: bool = False, **more: Any) -> None:
        """Append one line, durable, here and on the member that it is about; on all where it is about the cluster.

        ``here_only``: nothing is written on any member, because they are not locked yet.
        """
        stamp = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
        line = {"at": stamp, "event": event, "step": step, "member": member, "by": operator_here(), **more}
        raw = _encoded(line)
        try:
            append_only.append_durably(self.path, raw)
        except OSError as err:
            raise _not_kept(self.path, err) from err

        def keep(holder: PlanMember) -> None:
            try:
                if host := self.host_of(holder):
                    host.call(append_only.append_if_there, _beside(holder, self.plan.run), raw)
            except (RequorumError, OSError) as err:
                nothing_moves_there = event == UNDONE and isinstance(err, OSError) and err.errno == errno.EROFS
                if member and not nothing_moves_there:
                    raise

        parallel_map(keep, [holder for holder in self.plan.members if not here_only and member in ("", holder.name)])
        self._take(line)

    def succeed(self, earlier: str, member: PlanMember) -> None:
        """Write into the journal of a shutdown or a startup that this run has taken it over; the same line on every host."""
        line = {"at": self.plan.made, "event": FINISHED, "step": "", "member": "", "successor": self.plan.run}
        self._add_to(earlier, [member], line)

    def supersede(self, earlier: Plan, facts: Any) -> None:
        """Write into the journal of an earlier run that this one came after it; the same line on every host."""
        line = {"at": earlier.made, "event": SUPERSEDED, "step": "", "member": "", "run": self.plan.run, "facts": facts}
        self._add_to(earlier.run, self.plan.members, line)

    def _add_to(self, run: str, members: Sequence[PlanMember], line: Line) -> None:
        raw = _encoded(line)
        for member in members:
            if host := self.host_of(member):
                host.call(append_only.append_if_there, _beside(member, run), raw)
        append_only.append_if_there(self.folder.with_name(run) / self.path.name, raw)

    def host_of(self, member: PlanMember) -> Connection | None:
        """The way to a member's host; None where it cannot be asked, or is another machine and no connection was made."""
        if member.host in self.absent:
            return None
        if self.connections is not None and member.host in self.connections.names():
            return self.connections[member.host]
        return LocalConnection(member.host) if self.plan.host(member.host).address.local else None

    def leave_out(self, hosts: Mapping[str, str]) -> None:
        """Go on without some hosts, each with the reason; it is written down once the others are locked."""
        self.left_out.update(hosts)
        self._settle()

    def reserve(self) -> None:
        """Keep room for the rest of the run."""
        try:
            append_only.reserve(self.path, ROOM // 32 if self.plan.switches else ROOM)
        except OSError as err:
            raise _not_kept(self.path, err) from err

    def _take(self, line: dict[str, Any]) -> None:
        event, step = line.get("event"), str(line.get("step", ""))
        if event == SUPERSEDED:  # written by another run, so it is no sign of this one
            self.superseded[str(line.get("run"))] = line.get("facts")
            return
        when = str(line.get("at", ""))
        self.last_sign = max(self.last_sign, when)
        for firsts, key in ((self.operators, str(line.get("by", ""))), (self.reached, str(event))):
            firsts[key] = min(firsts.get(key, when), when)
        if event == BEGIN:
            self.begun.add(step)
        elif event == DONE:
            self.done[step] = legacy.upgrade_result(line.get("result"))
            if step == self._last_look:
                self._settle()
        elif event == UNDONE:
            self.undone.add(step)
        elif event == LEFT_OUT:
            self.left_out[str(line.get("host"))] = str(line.get("why"))
            self._settle()
        elif event == DISCARDING and isinstance(line.get("writes"), int):
            self.discarded = line["writes"]
        elif event in _ONE_WAY:
            self.state = max(self.state, str(event), key=_ONE_WAY.index)
            self.successor = str(line.get("successor", self.successor))

    def _settle(self) -> None:
        """Put what was decided last in force."""
        seen = self.done.get(self._last_look)
        plan = self.agreed if seen is None else in_force(self.agreed, _typed(seen, LastLook, self._last_look))
        self.plan = without(plan, self.left_out)

    def result(self, kind: StepKind, target: str, of: type[R]) -> R | None:
        """What a step came to, by its kind and its member or host (empty where it is the cluster's); None where it is not done.
        Raises UsageError where it cannot be read."""
        for phase in self.plan.phases:
            for step in phase.steps:
                if step.kind == kind and step.who == target and step.id in self.done:
                    return _typed(self.done[step.id], of, step.id)
        return None

    @property
    def _last_look(self) -> str:
        """The id of the step that decides what is in force; empty in a run without one."""
        steps = (step for phase in self.agreed.phases for step in phase.steps)
        return next((step.id for step in steps if step.kind == "look again"), "")

    @property
    def decision(self) -> Decision | None:
        """What the last look decided; None before it, and in a run of a version that did not write it down."""
        seen = self.result("look again", "", LastLook)
        return seen.decision if seen is not None else None


def _encoded(line: Line) -> bytes:
    """Each line names its schema, because several releases may append to one journal."""
    return json.dumps({**line, "schema": formats.JOURNAL}, separators=(",", ":")).encode() + b"\n"


def _typed(written: Any, of: type[R], step: str) -> R:
    try:
        return decoding.from_builtins(written, of)
    except msgspec.ValidationError as err:
        raise UsageError(f"what the journal says of {step} cannot be read: {err}") from err


def _beside(member: PlanMember, run: str) -> Path:
    return Path(work_of(member, run)) / "journal.jsonl"


def create(plan: Plan, connections: Connections | None = None) -> Journal:
    """Start the journal of a new run."""
    folder = state_folder() / "runs" / plan.run
    journal = Journal(folder=folder, plan=plan, connections=connections)
    try:
        files.make_dir(folder)
        files.write_durably(folder / "plan.json", msgspec.json.encode(plan))
        journal.reserve()
        files.fsync_dir(folder)
    except OSError as err:
        raise _not_kept(folder, err) from err
    return journal


def _not_kept(path: Path, err: OSError) -> RequorumError:
    return RequorumError(
        f"{err.filename or path}: {err.strerror}: the run's journal cannot be kept",
        hint="make room there, or name another folder with REQUORUM_STATE_DIR (a run that has begun is then taken up from its "
        "hosts: -i INVENTORY)",
    )


def is_run_name(name: str) -> bool:
    """Whether a run can be called that: it names a folder."""
    return bool(_RUN_NAME.fullmatch(name))


def known_here(run: str) -> bool:
    """Whether this machine has the run's plan."""
    return is_run_name(run) and (state_folder() / "runs" / run / "plan.json").is_file()


def adopt(plan: Plan) -> None:
    """Keep a plan here that was taken up from its hosts, so that its run can go on from this machine."""
    folder = state_folder() / "runs" / plan.run
    files.make_dir(folder)
    append_only.append_durably(folder / "journal.jsonl", b"")
    files.write_durably(folder / "plan.json", msgspec.json.encode(plan))


def load_plan(run: str) -> Plan:
    """The plan of a run that was begun here."""
    folder = _folder_of(run)
    try:
        plan = codec.decode(files.read_file(folder / "plan.json"), Plan)
    except OSError as err:
        raise _unreadable(folder / "plan.json", err.strerror or str(err)) from err
    except UsageError as err:
        raise _unreadable(folder / "plan.json", err.message) from err
    if plan.run != run:
        raise _unreadable(folder / "plan.json", f"it is the plan of run {plan.run}")
    return plan


def _folder_of(run: str) -> Path:
    folder = state_folder() / "runs" / run
    if is_run_name(run) and not folder.is_dir() and (state_folder() / "records" / run).is_dir():
        raise UsageError(
            f"there is no run {run} here any more: it was cleaned up", hint=f"requorum runs {run} shows its record"
        )
    if not is_run_name(run) or not folder.is_dir():
        raise UsageError(
            f"there is no run {run} here",
            hint="requorum runs lists the runs on this machine; with -i INVENTORY the same command takes it up from its hosts",
        )
    return folder


def load(run: str, connections: Connections | None = None, absent: Mapping[str, str] | None = None) -> Journal:
    """Open the journal of a run that was begun; raises UsageError when there is none, or it cannot be read.

    What the members keep of it beside their data is read too, but on hosts that are ``absent``: a line that is lost here may be
    there, and another machine may have gone on with the run.
    """
    return of_plan(load_plan(run), connections, absent)


def of_plan(
    plan: Plan,
    connections: Connections | None = None,
    absent: Mapping[str, str] | None = None,
    folder: Path | None = None,
) -> Journal:
    """Read a run's journal as :func:`load` does. The run need not be known on this machine.

    ``folder`` has this machine's part of the journal, if that is not among the open runs.
    """
    run, folder = plan.run, folder or state_folder() / "runs" / plan.run
    journal = Journal(folder=folder, plan=plan, connections=connections, absent=dict(absent or {}))
    kept: dict[str, list[Line]] = {}
    for member in journal.plan.members:
        host, path = journal.host_of(member), _beside(member, run)
        try:
            if host is not None and host.call(files.there, path):
                kept[member.name] = _lines(host.call(files.read_file, path), f"{member.host}:{path}")
        except UsageError:
            raise
        except (RequorumError, OSError) as err:
            journal.absent[member.host] = f"{path} cannot be read: {err}"
    for line in believed(kept, len(kept), {member.name: member.host for member in journal.plan.members}):
        journal._take(line)
    try:
        own = files.read_file(journal.path)
    except FileNotFoundError:
        own = b""  # moved away because it was damaged: the hosts' own are left
    except OSError as err:
        raise _unreadable(journal.path, err.strerror or str(err)) from err
    for line in _lines(own, str(journal.path)):
        journal._take(line)
    return journal


def _unreadable(path: Path | str, why: str) -> UsageError:
    return UsageError(
        f"{path} cannot be read: {why}",
        hint="what the run set aside is kept beside each member's data, in DATA-DIR.requorum; nothing of it is lost",
    )


def _lines(raw: bytes, path: str) -> list[Line]:
    """A journal's whole lines. The last one, when a power cut left it half written, is passed over; a cut can also leave a file
    of the right size without its content."""
    whole = raw[: raw.rfind(b"\n") + 1].splitlines() if raw.strip(b"\0") else []
    return [_parsed(text, path, number) for number, text in enumerate(whole, 1)]


def _parsed(raw: bytes, path: str, number: int) -> Line:
    try:
        line = json.loads(raw)
    except (ValueError, RecursionError):
        line = None
    if isinstance(line, dict):
        formats.require(line, formats.JOURNAL, f"line {number} of {path}")
        line.pop("schema", None)  # copies of a line are compared, whichever release wrote them
        if all(isinstance(line.get(key), str) for key in ("at", "event", "step")):
            return line
    file = path.rpartition(":")[2]
    raise UsageError(
        f"{path}: line {number} is no line of a journal",
        hint=f"mv {quote(file)} {quote(file)}.damaged, and type the command again: the run then goes by its other "
        "journals, here and beside each member's data",
    )


def all_runs() -> tuple[list[Journal], list[str]]:
    """Every run on this machine, oldest first, and why those that cannot be read cannot."""
    folder = state_folder() / "runs"
    journals: list[Journal] = []
    faults: list[str] = []
    for path in sorted(folder.iterdir()) if folder.is_dir() else []:
        try:
            journals.append(load(path.name))
        except UsageError as err:
            faults.append(err.message)
    return sorted(journals, key=lambda journal: journal.plan.made), faults
