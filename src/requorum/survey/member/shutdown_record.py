"""Read and write shutdown records, which describe a cluster's state when ``requorum shutdown`` stopped it.

Each member's record is stored both on its host and on the operator's machine.
"""

import contextlib
from dataclasses import replace
from pathlib import Path

import msgspec

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.runtime.state import file_key, state_directory
from requorum.base.serialization import decoding
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import files
from requorum.survey.evidence.model import DiskLayout, MemberConfig, MemberEvidence, Unknown
from requorum.survey.evidence.shutdown_record import ShutdownRecord
from requorum.survey.readers import causes

FILE_NAME = "power-off.json"


def _locations(host: Connection, layout: DiskLayout, config: MemberConfig) -> list[tuple[Connection, Path]]:
    """Return the locations of a member's shutdown record, first on its host and then on this machine.

    The local file name is derived from the member's configuration rather than its cluster ID, so the record is still
    found if the disk was swapped for one from another cluster.
    """
    local_path = state_directory() / "power-off" / f"{file_key(config.name, config.data_dir, *config.peer_urls)}.json"
    return [(host, Path(layout.work) / FILE_NAME), (LocalConnection(), local_path)]


def with_records(host: Connection, member: MemberEvidence) -> MemberEvidence:
    """Return the member with the shutdown records from its host and from this machine."""
    if member.known_place is None or member.known_config is None:
        return member
    host_record, local_record = (_read(*copy) for copy in _locations(host, member.known_place, member.known_config))
    return replace(member, power_off=host_record, power_off_here=local_record)


def _read(host: Connection, path: Path) -> ShutdownRecord | Unknown:
    try:
        return decoding.from_json(host.call(files.read_file, path), ShutdownRecord)
    except (FileNotFoundError, NotADirectoryError):
        return Unknown(code="absent", unknown="")
    except Unreachable:
        raise
    except (RequorumError, OSError) as err:
        return Unknown(code=causes.code_of(err), unknown=f"{path} cannot be read: {err}")
    except (ValueError, RecursionError, msgspec.DecodeError) as err:
        return Unknown(code="invalid", unknown=f"{path} cannot be read: {err}")


def write(host: Connection, path: Path, record: ShutdownRecord) -> None:
    """Write a shutdown record durably to ``path`` on a host. Raises OSError if the write fails."""
    host.call(files.make_dir, path.parent)
    host.call(files.write_durably, path, msgspec.json.format(msgspec.json.encode(record), indent=1) + b"\n")


def save(host: Connection, layout: DiskLayout, config: MemberConfig, record: ShutdownRecord) -> None:
    """Write a member's shutdown record to its host and to this machine. Raises OSError if either write fails."""
    for copy in _locations(host, layout, config):
        write(*copy, record)


def close(host: Connection, layout: DiskLayout, config: MemberConfig, run: str, *, again: bool = False) -> None:
    """Close a member's shutdown record, so that surveys no longer compare the disk with it.

    ``run`` is the run that restarted the cluster. A record that is already closed is updated only if ``again`` is set.
    Write errors are ignored, because a stale record can only make a verdict more cautious.
    """
    for copy in _locations(host, layout, config):
        if isinstance(record := _read(*copy), ShutdownRecord) and (again or not record.closed_by):
            with contextlib.suppress(OSError):
                write(*copy, replace(record, closed_by=run))


def reopen(host: Connection, layout: DiskLayout, config: MemberConfig, run: str) -> None:
    """Make a member's shutdown record valid again, if ``run`` closed it when restarting the cluster.

    Call this when ``run`` is rolled back.
    """
    for copy in _locations(host, layout, config):
        if isinstance(record := _read(*copy), ShutdownRecord) and record.closed_by == run:
            with contextlib.suppress(OSError):  # a rollback must finish even on a full disk
                write(*copy, replace(record, closed_by=""))
