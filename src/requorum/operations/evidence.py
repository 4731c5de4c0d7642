"""Collect a run's plan, journals and server logs into one archive for a post-mortem. The archive contains no secrets."""

import io
import tarfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec

from requorum.base.errors import RequorumError, UsageError
from requorum.deployments import kinds
from requorum.deployments.controlplane import components
from requorum.hosts.connection import Connections
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands, files, systemd
from requorum.operations import recover
from requorum.operations.hosts import HostSelection
from requorum.plans.model import Plan, PlanMember, work_dir_of
from requorum.runs.history import key_names
from requorum.runs.kubernetes import redaction
from requorum.runs.state.journal import Journal
from requorum.survey.member import status

__all__ = ["MAX_LOG_LINES", "README", "EvidenceArchive", "collect"]

MAX_LOG_LINES = 5000
README = """Post-mortem evidence from a requorum run. It contains no etcd keys or values, certificates or private keys.

plan.json          the planned steps and the reasons for them
journal.jsonl      the actions taken, with one line before and one after each action
survey.json        the state of the disks before the run, and the verdict (if saved)
HOST/journal.jsonl the host's copy of its part of the journal
HOST/etcd.log      the end of the host's etcd server log
HOST/now.json      the state of the member and its systemd units when this archive was created
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class EvidenceArchive:
    """A summary of an evidence archive.

    - ``files``: the number of files in the archive at ``path``
    - ``missing``: the hosts from which nothing could be collected, as ``HOST: REASON``
    """

    path: str
    files: int
    missing: tuple[str, ...]


def collect(run: str, at: HostSelection, target: Path) -> EvidenceArchive:
    """Write a run's plan, journals, survey and server logs to the archive ``target``.

    Raises UsageError if ``target`` already exists.
    """
    if target.exists():
        raise UsageError(f"{target} already exists", hint="choose a different file name with `--save FILE`")
    with recover.open_run(run, at) as journal:
        assert journal.connections is not None
        parts = {"README": README.encode()}
        for name in ("plan.json", "journal.jsonl", "survey.json"):
            path = journal.directory / name
            if path.exists():
                parts[name] = files.read_file(path)
        missing = []
        for host, part in _collect_from_hosts(journal).items():
            if isinstance(part, str):
                missing.append(f"{host}: {part}")
                continue
            parts.update({f"{host}/{name}": raw for name, raw in part.items()})
    if not files.create_exclusively(target.absolute(), _pack(run, key_names.remove(parts))):
        raise UsageError(f"{target} already exists")
    return EvidenceArchive(path=str(target), files=len(parts), missing=tuple(missing))


def _collect_from_hosts(journal: Journal) -> dict[str, "dict[str, bytes] | str"]:
    plan, connections = journal.plan, journal.connections
    assert connections is not None

    def collect_or_error(member: PlanMember) -> "dict[str, bytes] | str":
        if member.host in journal.absent:
            return journal.absent[member.host]
        try:
            return _collect_from_host(plan, member, connections)
        except (RequorumError, commands.ProgramError, OSError) as err:
            return str(err)

    return dict(
        zip((member.host for member in plan.members), parallel_map(collect_or_error, plan.members), strict=True)
    )


def _collect_from_host(plan: Plan, member: PlanMember, connections: Connections) -> dict[str, bytes]:
    host = connections[member.host]
    contents: dict[str, bytes] = {}
    journal_path = Path(work_dir_of(member, plan.run)) / "journal.jsonl"
    if host.call(files.check_exists, journal_path):
        contents["journal.jsonl"] = host.call(files.read_file, journal_path)
    state: dict[str, Any] = {"endpoint": member.config.endpoint}
    server_logs = kinds.driver_for(member.deployment).read_server_logs(host, member.deployment, MAX_LOG_LINES)
    contents.update({name: redaction.redact_requests(text).encode() for name, text in server_logs.items()})
    if member.deployment.supervised:
        kubernetes = components.unit_names(plan.host(member.host).services)
        state["units"] = [
            {"unit": unit.name, "active": unit.active, "sub": unit.sub, "fenced_by": unit.fenced_by}
            for unit in host.call(systemd.show_units, [*dict.fromkeys((*member.deployment.units, *kubernetes))])
            if unit.installed
        ]
    listening = status.is_listening(host, member.config.endpoint)
    state["status"] = (
        msgspec.to_builtins(status.query(host, member.config, member.tools)) if listening else "nothing listens"
    )
    contents["now.json"] = msgspec.json.format(msgspec.json.encode(state), indent=1)
    return contents


def _pack(run: str, parts: dict[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as archive:
        for name, raw in sorted(parts.items()):
            info = tarfile.TarInfo(f"requorum-{run}/{name}")
            info.size, info.mode = len(raw), 0o600
            archive.addfile(info, io.BytesIO(raw))
    return buffer.getvalue()
