"""Everything that a post-mortem needs of a run, in one file, and nothing secret."""

import io
import tarfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec

from requorum.deployments import kinds
from requorum.errors import RequorumError, UsageError
from requorum.hosts.connection import Connections
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands, files, systemd
from requorum.kubernetes import redaction
from requorum.operations import recover
from requorum.operations.hosts import HostSelection
from requorum.procedures.model import Plan, PlanMember, work_of
from requorum.run.state.journal import Journal
from requorum.survey import gather
from requorum.survey.member import status

LINES = 5000
LOG_BYTES = 1 << 20
README = """Evidence of a requorum run, for a post-mortem. It holds no key and no value of etcd, no certificate and no key file.

plan.json          what was to be done, and why
journal.jsonl      what was done, a line before each action and one after it
survey.json        what the disks said before (and the verdict), where it was kept
HOST/journal.jsonl the host's own copy of its part
HOST/etcd.log      the last lines of etcd there
HOST/now.json      member, process and units as they are now
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Collected:
    """A file with so many files in it; ``missing`` says of which hosts nothing could be had, and why."""

    path: str
    files: int
    missing: tuple[str, ...]


def collect(run: str, at: HostSelection, target: Path) -> Collected:
    """Collect plan, journal, survey and logs of a run into a new file; raises UsageError where it is there already."""
    if target.exists():
        raise UsageError(
            f"{target} exists already", hint="requorum overwrites nothing: choose another name with --save"
        )
    with recover.opened(run, at) as journal:
        assert journal.connections is not None
        parts = {"README": README.encode()}
        for name in ("plan.json", "journal.jsonl", "survey.json"):
            path = journal.folder / name
            if path.exists():
                parts[name] = files.read_file(path)
        missing = []
        for host, part in _of_hosts(journal).items():
            if isinstance(part, str):
                missing.append(f"{host}: {part}")
                continue
            parts.update({f"{host}/{name}": raw for name, raw in part.items()})
    if not files.create_exclusively(target.absolute(), _packed(run, parts)):
        raise UsageError(f"{target} exists already")
    return Collected(path=str(target), files=len(parts), missing=tuple(missing))


def _of_hosts(journal: Journal) -> dict[str, "dict[str, bytes] | str"]:
    plan, connections = journal.plan, journal.connections
    assert connections is not None

    def one(member: PlanMember) -> "dict[str, bytes] | str":
        if member.host in journal.absent:
            return journal.absent[member.host]
        try:
            return _of_host(plan, member, connections)
        except (RequorumError, commands.ProgramError, OSError) as err:
            return str(err)

    return dict(zip((member.host for member in plan.members), parallel_map(one, plan.members), strict=True))


def _of_host(plan: Plan, member: PlanMember, connections: Connections) -> dict[str, bytes]:
    host = connections[member.host]
    found: dict[str, bytes] = {}
    beside = Path(work_of(member, plan.run)) / "journal.jsonl"
    if host.call(files.there, beside):
        found["journal.jsonl"] = host.call(files.read_file, beside)
    now: dict[str, Any] = {"endpoint": member.config.endpoint}
    written = kinds.of(member.deployment).own_log(host, member.deployment, LINES)
    found.update({name: redaction.without_keys(text).encode() for name, text in written.items()})
    if member.deployment.supervised:
        now["units"] = [
            {"unit": unit.name, "active": unit.active, "sub": unit.sub, "fenced_by": unit.fenced_by}
            for unit in host.call(systemd.show, [*dict.fromkeys((*member.deployment.units, *gather.SERVICES))])
            if unit.there
        ]
    up = status.answers(host, member.config.endpoint)
    now["status"] = msgspec.to_builtins(status.ask(host, member.config, member.tools)) if up else "nothing listens"
    found["now.json"] = msgspec.json.format(msgspec.json.encode(now), indent=1)
    return found


def _packed(run: str, parts: dict[str, bytes]) -> bytes:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w:gz") as packed:
        for name, raw in sorted(parts.items()):
            info = tarfile.TarInfo(f"requorum-{run}/{name}")
            info.size, info.mode = len(raw), 0o600
            packed.addfile(info, io.BytesIO(raw))
    return out.getvalue()
