"""Say whether a running cluster has keys in the v2 API, which no snapshot includes."""

import contextlib
import json
from collections.abc import Iterator, Sequence
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.messages.phrases import format_count
from requorum.base.messages.reasons import Reason
from requorum.base.runtime import private_dirs
from requorum.deployments.config import MemberConfig
from requorum.etcd import datadir, versions
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.raft.snapfile import SNAP_NAME
from requorum.etcd.replay import v2keys
from requorum.etcd.replay.v2keys import V2Keys
from requorum.etcd.wal.waldir import SEGMENT_NAME
from requorum.features.backups import spool
from requorum.features.backups.commands.members import Member
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files, net
from requorum.operations.hosts import ClusterAccess
from requorum.survey.evidence.model import Survey
from requorum.verdict.model import Finding

_NAME = "v2-keys"
"""The name under which the inventory accepts the warning."""
_WITHOUT_V2 = (3, 6)
_ADVICE = (
    "export them with a v2 client, or move their clients to the v3 API; "
    f"if they are not needed, add {_NAME} to the inventory's accepted warnings"
)


def backup_reasons(access: ClusterAccess, source: Member) -> tuple[Sequence[Reason], Sequence[Reason]]:
    """Return the warnings and the notes for a backup from ``source``. An accepted warning becomes a note."""
    text = _describe(access, source.client.host, source.client.config, source.version)
    reasons = [Reason(code="backup-lacks-v2-keys", text=text)] if text else []
    if any(entry.name == _NAME for entry in access.inventory.accepted):
        return [], reasons
    return reasons, []


def findings(access: ClusterAccess, survey: Survey) -> Iterator[Finding]:
    """Yield a warning about the keys, unless the survey has searched for them. It cannot on hosts without Python."""
    for member in survey.members:
        if member.known_around and (member.known_around.v2_keys or (member.known_log and member.known_live)):
            return
    for member in survey.members:
        if member.known_live and member.known_config:
            if text := _describe(
                access, access.connections[member.host], member.known_config, member.known_live.version
            ):
                yield Finding(code="v2-keys", level="warning", subject="cluster", text=text, name=_NAME)
            return  # every member has the same keys


def _describe(access: ClusterAccess, host: Connection, config: MemberConfig, version: str) -> str:
    """Return the text of the warning, or an empty string. A failed search must not fail a backup."""
    if versions.parse(version) >= _WITHOUT_V2:
        return ""
    enabled = any(hazard.kind == "enable-v2" for hazard in config.hazards)
    if enabled and not host.has_python:
        access.where.tell(
            f"note: to search for v2 keys, {config.name}'s WAL is copied to a private temporary directory"
        )
    try:
        keys = _find(host, config, enabled=enabled)
    except (RequorumError, EtcdFileError, commands.ProgramError, OSError) as err:
        keys = V2Keys(0, (), str(err))
    if keys.count:
        examples = ", ".join(repr(key[:80]) for key in keys.examples[:3])
        return f"backups lack the cluster's {format_count(keys.count, 'v2 API key')}, such as {examples}; {_ADVICE}"
    # With the API off, no client depends on such keys, so a failed search is not worth a warning.
    if keys.read_error and enabled:
        return (
            f"{config.name} serves the v2 API, whose keys are in no backup, and the search for them failed: "
            f"{keys.read_error}; {_ADVICE}"
        )
    return ""


def _find(host: Connection, config: MemberConfig, *, enabled: bool) -> V2Keys:
    layout = datadir.layout_of(config.data_dir, config.wal_dir)
    if not host.has_python:
        # Copying the WAL is too much for every backup of every cluster.
        return _read_copy(host, layout) if enabled else V2Keys(0, ())
    with contextlib.suppress(OSError):  # an account that only takes backups may have no access to the data dir
        if host.call(files.list_dir, Path(layout.wal_dir)):
            return host.call(v2keys.read, layout.snap_dir, layout.wal_dir)
    return _ask(host, config) if enabled else V2Keys(0, ())


def _read_copy(host: Connection, layout: datadir.Layout) -> V2Keys:
    """Search a temporary copy of the newest .snap file and the WAL segments that follow it."""
    snaps = sorted(filter(SNAP_NAME.fullmatch, host.call(files.list_dir, Path(layout.snap_dir))))[-1:]
    segments = sorted(filter(SEGMENT_NAME.fullmatch, host.call(files.list_dir, Path(layout.wal_dir))))
    if not segments:
        return V2Keys(0, (), f"no WAL file can be read in {layout.wal_dir}")
    while snaps and len(segments) > 1 and _index_in(segments[1]) <= _index_in(snaps[0]):
        del segments[0]
    with private_dirs.create("requorum-read-") as copies:
        for directory, names in ((layout.snap_dir, snaps), (layout.wal_dir, segments)):
            for name in names:
                with host.read_from(f"{directory}/{name}", 0) as stream, (copies / name).open("wb") as copy:
                    while block := stream.read(1 << 20):
                        spool.require_space(copies, len(block))
                        copy.write(block)
        return v2keys.read(str(copies), str(copies))


def _index_in(name: str) -> int:
    return int(Path(name).stem.partition("-")[2], 16)


def _ask(host: Connection, config: MemberConfig) -> V2Keys:
    """List the keys through the API, which hides those whose names start with an underscore."""
    tls = config.tls
    page = host.call(net.fetch_page, config.endpoint, "/v2/keys/?recursive=true", tls.ca, tls.cert, tls.key)
    keys = []
    try:
        pending = [json.loads(page)["node"]]
        while pending:
            node = pending.pop()
            if node.get("dir"):
                pending += node.get("nodes", [])
            else:
                keys.append(str(node["key"]))
    except (AttributeError, LookupError, TypeError, ValueError, RecursionError):
        return V2Keys(0, (), "the list of keys cannot be parsed")
    return V2Keys(len(keys), tuple(sorted(keys)[:3]))
