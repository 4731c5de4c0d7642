"""Record each member's db size and its host's clock readings at every check.

Comparing these samples shows whether a db is growing or a host was suspended.
"""

import contextlib
import time
from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from requorum import decoding
from requorum.deployments import kinds
from requorum.errors import RequorumError
from requorum.evidence.model import MemberEvidence
from requorum.hosts import machine
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, net
from requorum.state import file_key, replace_file, state_directory

HOUR, RETENTION_SECONDS = 3600, 14 * 86400
SERVER_LOG_LINES = 2000


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """A reading of a member's db size and its host's clocks. The host's times are 0 if it has no Python.

    - ``at``: the Unix time on the operator's machine.
    - ``wall``: the Unix time on the host.
    - ``awake``: the seconds that the host has spent running since it booted.
    - ``asleep``: the seconds that the host has spent suspended since it booted.
    - ``db_in_use``: the used size of the db, in bytes.
    """

    at: float
    boot: str
    pids: tuple[int, ...]
    wall: float
    awake: float
    asleep: float
    db_in_use: int


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """A member's samples, oldest first, and the last lines of its server log."""

    samples: tuple[Sample, ...] = ()
    log: str = ""
    fault: str = ""
    """The reason why no sample could be taken, or an empty string."""


def take_sample(host: Connection, member: MemberEvidence, db_in_use: int) -> History:
    """Measure a running member's db size and clocks, save the sample, and return the member's sample history.

    Errors in reading or writing the history file are ignored.
    """
    if member.status is None or member.known_deployment is None:
        return History()
    try:
        wall, awake, asleep = host.call(net.read_clocks) if host.has_python else (0.0, 0.0, 0.0)
        boot, server_logs = (
            machine.boot_id(host),
            kinds.driver_for(member.known_deployment).read_server_logs(host, member.known_deployment, SERVER_LOG_LINES),
        )
    except (RequorumError, OSError) as err:
        return History(fault=str(err))
    pids = member.known_process.pids if member.known_process else ()
    samples = [Sample(at=time.time(), boot=boot, pids=pids, wall=wall, awake=awake, asleep=asleep, db_in_use=db_in_use)]
    with contextlib.suppress(OSError, RuntimeError):
        path = state_directory() / "history" / f"{file_key(f'{member.status.cluster_id:x}', member.name)}.json"
        with contextlib.suppress(OSError, ValueError, msgspec.DecodeError):
            samples[:0] = _downsample(decoding.from_json(files.read_file(path), list[Sample]))
        files.make_dir(path.parent)
        replace_file(path, msgspec.json.encode(samples))
    return History(samples=tuple(samples), log=server_logs.get("etcd.log", ""))


def _downsample(samples: Sequence[Sample]) -> list[Sample]:
    """Drop expired samples. Keep the latest sample, and the first sample of each hour for each etcd process."""
    recent = [sample for sample in samples if 0 <= time.time() - sample.at < RETENTION_SECONDS]
    firsts = {(sample.at // HOUR, sample.pids): sample for sample in reversed(recent)}
    return sorted({*firsts.values(), *recent[-1:]}, key=lambda sample: sample.at)
