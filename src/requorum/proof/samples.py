"""What only two looks tell: how fast a db grows, and whether a host has slept. Each check leaves a sample on this machine."""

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
from requorum.state import key_of, state_folder

HOUR, KEPT_SECONDS = 3600, 14 * 86400
LINES = 2000


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """A member ``at`` a time of this machine's. Its host's clocks are in seconds: ``wall`` since 1970, ``awake`` since the boot,
    and ``asleep`` as far as its kernel knows; all 0 where it has no Python. ``db_in_use`` is in bytes."""

    at: float
    boot: str
    pids: tuple[int, ...]
    wall: float
    awake: float
    asleep: float
    db_in_use: int


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """A member's samples, the one of now last, and the end of what its etcd has logged."""

    samples: tuple[Sample, ...] = ()
    log: str = ""
    fault: str = ""
    """Why no sample could be taken."""


def of(host: Connection, member: MemberEvidence, db_in_use: int) -> History:
    """Take a sample of a member that runs, and keep it; what cannot be read or kept is done without."""
    if member.status is None or member.known_deployment is None:
        return History()
    try:
        wall, awake, asleep = (0.0, 0.0, 0.0) if not host.has_python else host.call(net.clocks)
        boot, log = (
            machine.boot_id(host),
            kinds.of(member.known_deployment).own_log(host, member.known_deployment, LINES),
        )
    except (RequorumError, OSError) as err:
        return History(fault=str(err))
    pids = member.known_process.pids if member.known_process else ()
    samples = [Sample(at=time.time(), boot=boot, pids=pids, wall=wall, awake=awake, asleep=asleep, db_in_use=db_in_use)]
    with contextlib.suppress(OSError, RuntimeError):
        path = state_folder() / "history" / f"{key_of(f'{member.status.cluster_id:x}', member.name)}.json"
        with contextlib.suppress(OSError, ValueError, msgspec.DecodeError):
            samples[:0] = _thinned(decoding.from_json(files.read_file(path), list[Sample]))
        files.make_dir(path.parent)
        files.write_durably(path, msgspec.json.encode(samples))
    return History(samples=tuple(samples), log=log.get("etcd.log", ""))


def _thinned(samples: Sequence[Sample]) -> list[Sample]:
    """The first of each hour and of each process, and the last."""
    recent = [one for one in samples if 0 <= time.time() - one.at < KEPT_SECONDS]
    firsts = {(one.at // HOUR, one.pids): one for one in reversed(recent)}
    return sorted({*firsts.values(), *recent[-1:]}, key=lambda one: one.at)
