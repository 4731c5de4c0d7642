"""The journal of a run: one JSON line before and after each action, synced to disk before the run continues.

The journal is in the operator's state directory. Each member's lines are also stored on its host, next to the files
that the run set aside. A host is trusted only about its own steps. A cluster-wide line, such as the re-survey's
decision or the end of the run, must be identical on a majority of hosts. A line on fewer hosts is safe to ignore.
Either it is forged, or the operator's machine failed while writing it and so never acted on it.
"""

import contextlib
import datetime
import errno
import functools
import getpass
import json
import os
import re
import threading
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from requorum.base.errors import RequorumError, UsageError
from requorum.base.runtime import barrier
from requorum.base.runtime.state import state_directory
from requorum.base.serialization import decoding, json_upgrade
from requorum.base.shell.shellwords import quote
from requorum.hosts.connection import Connection, Connections, LocalConnection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import append_only, files
from requorum.plans.correction import Correction, apply_corrections
from requorum.plans.effective_plan import Decision, ResurveyResult, apply_resurvey
from requorum.plans.model import Plan, PlanMember, StepKind, work_dir_of
from requorum.plans.skip_host import skip_hosts
from requorum.runs.state import formats
from requorum.runs.state.host_copies import HostCopies, try_append_if_held
from requorum.survey.evidence import codec

_RUN_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]*")
BEGIN, DONE, FAILED, UNDONE = "begin", "done", "failed", "undone"
FINISHED, ROLLING_BACK, ROLLED_BACK = "finished", "rolling back", "rolled back"
LEFT_OUT, DISCARDING, SUPERSEDED = "left out", "discarding", "superseded"
APPROVED, CORRECTED, EDIT_KEPT = "approved", "corrected", "edit kept"
RESERVED_BYTES = 1 << 20
"""Bytes reserved so that a journal can grow even on a full disk. The longest lines are a few kilobytes."""
R = TypeVar("R")
STATE_ORDER = ("", FINISHED, ROLLING_BACK, ROLLED_BACK)
"""The states of a run, in order. A run only moves forward, so if journals disagree, the most advanced state wins."""


Line = dict[str, Any]


@functools.cache
def current_operator() -> str:
    """Return the current operator as ``user@machine``. Under sudo, the user is the one who invoked sudo."""
    try:
        user = os.environ.get("SUDO_USER") or getpass.getuser()
    except (KeyError, OSError):
        user = f"uid {os.getuid()}"
    return f"{user}@{os.uname().nodename}"


@dataclass(frozen=True, slots=True, kw_only=True)
class KeptEdit:
    """An edit that someone made to a configuration file after the run had rewritten that file.

    - ``copy``: where the edited file is kept on ``host``, until the run is cleaned up
    - ``in_place``: whether ``path`` still has the whole edit after a rollback
    """

    host: str
    path: str
    copy: str
    in_place: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class HeldLocks:
    """The locks that a line needs. ``check`` raises Locked for one whose file does not have the fields of ``holder``."""

    members: Sequence[PlanMember]
    path_of: Callable[[PlanMember], Path]
    holder: Mapping[str, Any]
    check: Callable[[PlanMember], None]


@dataclass(slots=True)
class Journal:
    """An open journal and the state that it has recorded so far.

    - ``plan``: the effective plan, which the re-survey after fencing may update.
    - ``agreed``: the plan that the operator originally approved.
    - ``discarded``: the number of writes that a rollback was allowed to take out of service.
    - ``successor``: the run that took over from this one, and thereby ended it.
    - ``superseded``: summaries of later runs that have been cleaned up, by run ID.
    - ``operators``: the time of the first line from each ``user@machine``.
    - ``reached``: the time of the first event of each kind.
    - ``absent``: the hosts that are currently unavailable, with the reasons.
    - ``left_out``: the hosts that are permanently excluded from the run, with the reasons.
    - ``corrections``: for each member whose configuration a resumed run found changed, the time and the latest state.
    - ``edits``: the edited configuration files that the run has kept.
    """

    directory: Path
    plan: Plan
    connections: Connections | None = None
    done: dict[str, Any] = field(default_factory=dict)
    begun: set[str] = field(default_factory=set)
    undone: set[str] = field(default_factory=set)
    state: str = ""
    last_activity: str = ""
    discarded: int = 0
    successor: str = ""
    superseded: dict[str, Any] = field(default_factory=dict)
    operators: dict[str, str] = field(default_factory=dict)
    reached: dict[str, str] = field(default_factory=dict)
    absent: dict[str, str] = field(default_factory=dict)
    left_out: dict[str, str] = field(default_factory=dict)
    corrections: dict[str, tuple[str, Correction]] = field(default_factory=dict)
    edits: list[KeptEdit] = field(default_factory=list)
    agreed: Plan = field(init=False)
    copies: HostCopies = field(init=False, default_factory=HostCopies, repr=False, compare=False)
    _applying: threading.Lock = field(init=False, default_factory=threading.Lock, repr=False, compare=False)

    def __post_init__(self) -> None:
        self.agreed = self.plan

    @property
    def path(self) -> Path:
        """The path of the journal file on this machine."""
        return self.directory / "journal.jsonl"

    def write(
        self,
        event: str,
        step: str = "",
        member: str = "",
        *,
        local_only: bool = False,
        held: HeldLocks | None = None,
        wait: bool = True,
        **fields: Any,
    ) -> None:
        """Durably append a line to the local journal and to the copy on ``member``, or on all members if none is given.

        ``local_only`` skips the members' copies, for example because the members are not locked yet. With ``held``, a
        lost lock raises Locked instead. Without ``wait``, only the local line is durable on return, and the copies are
        once the next line is.
        """
        barrier.settle()
        line = _new_line(event, step, member, **fields)
        raw = _encode(line)
        recipients = [it for it in self.plan.members if not local_only and member in ("", it.name)]
        if held:
            written = parallel_map(lambda it: self._check_and_append(it, held, raw, it in recipients), held.members)
            served = [it for it, is_written in zip(held.members, written, strict=True) if is_written]
            recipients = [it for it in recipients if it not in served]
        self._append_locally(raw)
        is_shared = _needs_majority(line, {it.name: it.host for it in self.plan.members})

        def append_on(recipient: PlanMember) -> None:
            try:
                if host := self.connection_to(recipient):
                    path = _member_journal_path(recipient, self.plan.run)
                    self.copies.append(host, path, raw, wait=wait, is_shared=is_shared)
            except (RequorumError, OSError) as err:
                undo_on_read_only_disk = event == UNDONE and isinstance(err, OSError) and err.errno == errno.EROFS
                if member and not undo_on_read_only_disk:
                    raise

        parallel_map(append_on, recipients)
        if wait:
            self.copies.wait()
        with self._applying:
            self._apply(line)

    def begin_with_step(self, step: str, member: PlanMember, held: HeldLocks | None) -> Callable[[], None]:
        """Journal here that a member's step begins. Return the function that does so on its host, which has an agent.

        The step calls that function first, so that one request has the check of the lock, the line and the step. The
        other members' own lines may still be on their way. If they are lost, a resume repeats those steps.
        """
        host, path = self.connection_to(member), _member_journal_path(member, self.plan.run)
        assert host is not None
        self.copies.wait(only_shared=True)
        line = _new_line(BEGIN, step, member.name)
        self._append_locally(_encode(line))
        with self._applying:
            self._apply(line)
        lines = [*self.copies.unconfirmed(host, path), _encode(line)]

        def append_on_host() -> None:
            if held and try_append_if_held(host, path, lines, held.path_of(member), held.holder):
                return
            if held:
                held.check(member)
            host.call(append_only.append_missing, path, lines)

        return append_on_host

    def _append_locally(self, raw: bytes) -> None:
        try:
            append_only.append_durably(self.path, raw)
        except OSError as err:
            raise _write_error(self.path, err) from err

    def _check_and_append(self, member: PlanMember, held: HeldLocks, raw: bytes, is_recipient: bool) -> bool:
        """Raise Locked unless a member's lock is still held. Return whether the same call has appended the line."""
        if is_recipient and (host := self.connection_to(member)):
            path = _member_journal_path(member, self.plan.run)
            if self.copies.append_if_held(host, path, raw, held.path_of(member), held.holder):
                return True
        held.check(member)
        return False

    def record_takeover(self, earlier: str, member: PlanMember) -> None:
        """Mark the run ``earlier`` as finished, and record that this run took over from it.

        ``earlier`` is an interrupted shutdown or startup. Every host gets an identical journal line, because a line is
        trusted only if a majority of the copies match.
        """
        line = {"at": self.plan.made, "event": FINISHED, "step": "", "member": "", "successor": self.plan.run}
        self._append_to_run(earlier, [member], line)

    def supersede(self, earlier: Plan, facts: Any) -> None:
        """Record that this run supersedes an earlier run.

        ``facts`` is a summary of this run. It is appended to every reachable copy of the earlier run's journal.
        """
        line = {"at": earlier.made, "event": SUPERSEDED, "step": "", "member": "", "run": self.plan.run, "facts": facts}
        self._append_to_run(earlier.run, self.plan.members, line)

    def _append_to_run(self, run: str, members: Sequence[PlanMember], line: Line) -> None:
        barrier.settle()
        raw = _encode(line)
        for member in members:
            if host := self.connection_to(member):
                host.call(append_only.append_if_dir_exists, _member_journal_path(member, run), raw)
        append_only.append_if_dir_exists(self.directory.with_name(run) / self.path.name, raw)

    def connection_to(self, member: PlanMember) -> Connection | None:
        """Return the connection to a member's host, or None if the host is unavailable or no connection was set up."""
        if member.host in self.absent:
            return None
        if self.connections is not None and member.host in self.connections.names():
            return self.connections[member.host]
        return LocalConnection(member.host) if self.plan.host(member.host).address.local else None

    def leave_out(self, hosts: Mapping[str, str]) -> None:
        """Exclude hosts from the run. ``hosts`` maps each name to the reason.

        This changes only the in-memory state. The exclusions are written to the journal after the remaining members are
        locked.
        """
        self.left_out.update(hosts)
        self._update_plan()

    def reserve(self) -> None:
        """Reserve disk space for the rest of the journal."""
        try:
            append_only.reserve(self.path, RESERVED_BYTES // 32 if self.plan.switches else RESERVED_BYTES)
        except OSError as err:
            raise _write_error(self.path, err) from err

    def _apply(self, line: dict[str, Any]) -> None:
        event, step = line.get("event"), str(line.get("step", ""))
        if event == SUPERSEDED:  # written by another run, so it is not activity of this run
            self.superseded[str(line.get("run"))] = line.get("facts")
            return
        timestamp = str(line.get("at", ""))
        self.last_activity = max(self.last_activity, timestamp)
        for first_times, key in ((self.operators, str(line.get("by", ""))), (self.reached, str(event))):
            first_times[key] = min(first_times.get(key, timestamp), timestamp)
        if event == BEGIN:
            self.begun.add(step)
        elif event == DONE:
            self.done[step] = json_upgrade.upgrade_result(line.get("result"))
            if step == self._resurvey_id:
                self._update_plan()
        elif event == UNDONE:
            self.undone.add(step)
        elif event == LEFT_OUT:
            self.left_out[str(line.get("host"))] = str(line.get("why"))
            self._update_plan()
        elif event in (CORRECTED, EDIT_KEPT):
            self._apply_config_line(line, step, timestamp)
        elif event == DISCARDING and isinstance(line.get("writes"), int):
            self.discarded = line["writes"]
        elif event in STATE_ORDER:
            self.state = max(self.state, str(event), key=STATE_ORDER.index)
            self.successor = str(line.get("successor", self.successor))

    def _apply_config_line(self, line: Line, step: str, timestamp: str) -> None:
        member = str(line.get("member"))
        if line["event"] == EDIT_KEPT:
            if (edit := _decode_result(line.get("edit"), KeptEdit, step)) not in self.edits:
                self.edits.append(edit)
            return
        try:
            found = decoding.build(line.get("found"), Correction, upgrade=True)
        except decoding.ERRORS as err:
            raise UsageError(f"cannot read the corrected configuration of {member} from the journal: {err}") from err
        # The hosts' lines are read first, but another machine may have added later ones there.
        if member not in self.corrections or timestamp >= self.corrections[member][0]:
            self.corrections[member] = (timestamp, found)
            self._update_plan()

    def _update_plan(self) -> None:
        """Recompute the effective plan from the latest re-survey, the corrections and the excluded hosts."""
        resurvey = self.done.get(self._resurvey_id)
        plan = (
            self.agreed
            if resurvey is None
            else apply_resurvey(self.agreed, _decode_result(resurvey, ResurveyResult, self._resurvey_id))
        )
        plan = apply_corrections(plan, {member: found for member, (_, found) in self.corrections.items()})
        self.plan = skip_hosts(plan, self.left_out)

    def result(self, kind: StepKind, target: str, result_type: type[R]) -> R | None:
        """Return the recorded result of a step, or None if the step has not completed.

        ``target`` is the step's member or host, or empty for a cluster-wide step. Raises UsageError if the result
        cannot be decoded.
        """
        for phase in self.plan.phases:
            for step in phase.steps:
                if step.kind == kind and step.who == target and step.id in self.done:
                    return _decode_result(self.done[step.id], result_type, step.id)
        return None

    @property
    def _resurvey_id(self) -> str:
        """The ID of the re-survey step, or an empty string if the run has none."""
        steps = (step for phase in self.agreed.phases for step in phase.steps)
        return next((step.id for step in steps if step.kind == "look again"), "")

    @property
    def decision(self) -> Decision | None:
        """How the plan changed when the fenced members were surveyed again, or None if the journal does not record
        this.
        """
        resurvey = self.result("look again", "", ResurveyResult)
        return resurvey.decision if resurvey is not None else None


def _new_line(event: str, step: str, member: str, **fields: Any) -> Line:
    stamp = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
    return {"at": stamp, "event": event, "step": step, "member": member, "by": current_operator(), **fields}


def _encode(line: Line) -> bytes:
    """Encode a journal line. Each line includes its schema, because different releases may append to one journal."""
    return json.dumps({**line, "schema": formats.JOURNAL}, separators=(",", ":")).encode() + b"\n"


def _decode_result(stored: Any, result_type: type[R], step: str) -> R:
    try:
        return decoding.from_builtins(stored, result_type)
    except msgspec.ValidationError as err:
        raise UsageError(f"cannot read the result of step '{step}' from the journal: {err}") from err


def _member_journal_path(member: PlanMember, run: str) -> Path:
    return Path(work_dir_of(member, run)) / "journal.jsonl"


def create(plan: Plan, connections: Connections | None = None) -> Journal:
    """Create the journal of a new run."""
    directory = state_directory() / "runs" / plan.run
    journal = Journal(directory=directory, plan=plan, connections=connections)
    try:
        files.make_dir(directory)
        files.write_durably(directory / "plan.json", msgspec.json.encode(plan))
        journal.reserve()
        files.fsync_dir(directory)
    except OSError as err:
        raise _write_error(directory, err) from err
    return journal


def _write_error(path: Path, err: OSError) -> RequorumError:
    return RequorumError(
        f"cannot write the run's journal: {err.filename or path}: {err.strerror}",
        hint="free up space on that disk, or set REQUORUM_STATE_DIR to another directory (if the run has "
        "already started, also pass `-i INVENTORY` to load it from its hosts)",
    )


def is_run_name(name: str) -> bool:
    """Return whether ``name`` is a valid run ID, and therefore safe to use as a directory name."""
    return bool(_RUN_NAME.fullmatch(name))


def exists_locally(run: str) -> bool:
    """Return whether this machine has the run's plan."""
    return is_run_name(run) and (state_directory() / "runs" / run / "plan.json").is_file()


def adopt(plan: Plan) -> None:
    """Store a plan that was fetched from the hosts, so that this machine can continue its run."""
    directory = state_directory() / "runs" / plan.run
    files.make_dir(directory)
    append_only.append_durably(directory / "journal.jsonl", b"")
    files.write_durably(directory / "plan.json", msgspec.json.encode(plan))


def load_plan(run: str) -> Plan:
    """Load a run's plan from the state directory on this machine."""
    directory = _run_directory(run)
    try:
        plan = codec.decode(files.read_file(directory / "plan.json"), Plan)
    except OSError as err:
        raise _read_error(directory / "plan.json", err.strerror or str(err)) from err
    except UsageError as err:
        raise _read_error(directory / "plan.json", err.message) from err
    if plan.run != run:
        raise _read_error(directory / "plan.json", f"the plan belongs to a different run, {plan.run}")
    return plan


def _run_directory(run: str) -> Path:
    directory = state_directory() / "runs" / run
    if is_run_name(run) and not directory.is_dir() and (state_directory() / "records" / run).is_dir():
        raise UsageError(
            f"run {run} has been cleaned up and no longer exists on this machine",
            hint=f"use `requorum runs {run}` to see its record",
        )
    if not is_run_name(run) or not directory.is_dir():
        raise UsageError(
            f"run {run} was not found on this machine",
            hint="use `requorum runs` to list the runs on this machine, or add `-i INVENTORY` to load the run "
            "from its hosts",
        )
    return directory


def load(run: str, connections: Connections | None = None, absent: Mapping[str, str] | None = None) -> Journal:
    """Open the journal of an existing run. Raises UsageError if it is missing or unreadable.

    The members' copies are also read, except on ``absent`` hosts. They may contain lines that were lost locally, or
    that another machine wrote when it continued the run.
    """
    return load_for_plan(load_plan(run), connections, absent)


def load_for_plan(
    plan: Plan,
    connections: Connections | None = None,
    absent: Mapping[str, str] | None = None,
    directory: Path | None = None,
) -> Journal:
    """Open the journal for ``plan`` like :func:`load`, even if this machine has no record of the run.

    ``directory`` overrides the location of the local journal file.
    """
    run, directory = plan.run, directory or state_directory() / "runs" / plan.run
    journal = Journal(directory=directory, plan=plan, connections=connections, absent=dict(absent or {}))
    member_lines: dict[str, list[Line]] = {}
    for member in journal.plan.members:
        host, path = journal.connection_to(member), _member_journal_path(member, run)
        try:
            if host is not None and host.call(files.check_exists, path):
                member_lines[member.name] = _parse_lines(host.call(files.read_file, path), f"{member.host}:{path}")
        except UsageError:
            raise
        except (RequorumError, OSError) as err:
            journal.absent[member.host] = f"{path} cannot be read: {err}"
    for line in trusted_lines(
        member_lines, len(member_lines), {member.name: member.host for member in journal.plan.members}
    ):
        journal._apply(line)
    try:
        local_content = files.read_file(journal.path)
    except FileNotFoundError:
        local_content = b""  # a damaged journal may have been moved away; the hosts' copies remain
    except OSError as err:
        raise _read_error(journal.path, err.strerror or str(err)) from err
    for line in _parse_lines(local_content, str(journal.path)):
        journal._apply(line)
    return journal


def load_copy(host: Connection, directory: Path) -> Journal:
    """Read what one host's copy of a run says. Raises RequorumError or OSError."""
    journal = Journal(directory=directory, plan=codec.decode(host.call(files.read_file, directory / "plan.json"), Plan))
    for line in _parse_lines(host.call(files.read_file, journal.path), f"{host.name}:{journal.path}"):
        journal._apply(line)
    return journal


def _read_error(path: Path | str, reason: str) -> UsageError:
    return UsageError(
        f"{path} cannot be read: {reason}",
        hint="any data that the run set aside is still in DATA-DIR.requorum, next to each member's data dir",
    )


def _parse_lines(raw: bytes, path: str) -> list[Line]:
    """Parse the complete lines of a journal.

    A power cut can leave a partial last line, or a file that contains only zero bytes. Both are ignored.
    """
    complete_lines = raw[: raw.rfind(b"\n") + 1].splitlines() if raw.strip(b"\0") else []
    return [_parse_line(text, path, number) for number, text in enumerate(complete_lines, 1)]


def _parse_line(raw: bytes, path: str, number: int) -> Line:
    try:
        line = json.loads(raw)
    except (ValueError, RecursionError):
        line = None
    if isinstance(line, dict):
        formats.require(line, formats.JOURNAL, f"line {number} of {path}")
        line.pop("schema", None)  # copies of a line must compare equal, whichever release wrote them
        if all(isinstance(line.get(key), str) for key in ("at", "event", "step")):
            return line
    file = path.rpartition(":")[2]
    raise UsageError(
        f"{path}: line {number} is not a valid journal line",
        hint=f"run `mv {quote(file)} {quote(file)}.damaged` and rerun the command; requorum will then use the "
        "remaining copies of the journal, on this machine and on the members",
    )


def all_runs() -> tuple[list[Journal], list[str]]:
    """Return the journals of all runs on this machine, oldest first, and an error message for each unreadable run."""
    directory = state_directory() / "runs"
    journals: list[Journal] = []
    faults: list[str] = []
    for path in sorted(directory.iterdir()) if directory.is_dir() else []:
        try:
            journals.append(load(path.name))
        except UsageError as err:
            faults.append(err.message)
    return sorted(journals, key=lambda journal: journal.plan.made), faults


def every_run() -> list[Journal]:
    """Return the readable journals of this machine's runs, including those that were cleaned up."""
    journals = all_runs()[0]
    for directory in sorted(state_directory().glob("records/*")):
        with contextlib.suppress(OSError, UsageError):
            journals.append(
                load_for_plan(codec.decode(files.read_file(directory / "plan.json"), Plan), directory=directory)
            )
    return journals


def trusted_lines(
    journals: Mapping[str, Sequence[Line]], members: int, hosts: Mapping[str, str] | None = None
) -> list[Line]:
    """Return the trusted lines from the members' journals.

    - ``journals``: each member's lines, by member name.
    - ``members``: the member count from which the majority is calculated.
    - ``hosts``: each member's host, by member name.
    """
    member_hosts = hosts or {}
    own_lines = [
        line
        for name, lines in journals.items()
        for line in lines
        if _is_about_member(line, name, member_hosts.get(name, ""))
    ]
    copies = Counter(
        text
        for lines in journals.values()
        for text in {_canonical_json(line) for line in lines if _needs_majority(line, member_hosts)}
    )
    agreed = {text for text, count in copies.items() if 2 * count > members}
    shared = {
        _canonical_json(line): line
        for lines in journals.values()
        for line in lines
        if _needs_majority(line, member_hosts)
    }
    return [*own_lines, *sorted((shared[text] for text in agreed), key=lambda line: str(line["at"]))]


def _is_about_member(line: Line, name: str, host: str) -> bool:
    """Return whether a line is about the given member or its host. A step ID names its target after the slash."""
    target = str(line["step"]).partition("/")[2]
    return target == name if line.get("member") == name else bool(host) and not line.get("member") and target == host


def _needs_majority(line: Line, hosts: Mapping[str, str]) -> bool:
    """Return whether a journal line is accepted only if a majority of the members recorded it.

    This applies to lines about the whole cluster, and to lines about a host that has no etcd member.
    """
    return not line.get("member") and str(line["step"]).partition("/")[2] not in hosts.values()


def _canonical_json(line: Line) -> bytes:
    return msgspec.json.encode(line, order="deterministic")
