"""etcd's versions in one table: what each can do, and which are known to damage data.

Sources: etcd#13766 with its post-mortem #13967, #14370, #14730, #17780, and etcd's announcements of the versions in which a
fault was mended (kubernetes/kubernetes#114064 quotes the one of November 2022). The ranges of #18799, #19563, #21432 and #22472
come from etcd's changelogs and the sources of the releases on either side of each fix.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Tuple

Version = Tuple[int, ...]

NO_RESTORE_IN_CTL = (3, 6)
"""From this version on etcdctl has no ``snapshot restore`` any more."""

_BUMP_SINCE: dict[Version, Version] = {(3, 4): (3, 4, 27), (3, 5): (3, 5, 10), (3, 6): (3, 6, 0)}
"""By minor version, the first one whose restore knows ``--bump-revision``; later minor versions do."""


@dataclass(frozen=True)
class Fault:
    """What may happen, and the first and the last version of each minor line in which it does.

    A fault is not ``serious`` if it costs one member at most, or needs a request that Kubernetes does not send.
    """

    what: str
    versions: tuple[tuple[Version, Version], ...]
    of_defragmentation: bool = False
    serious: bool = True


_UNFIXED = 9999
"""The last affected patch number of a minor line that has no fix."""
_EARLY_INDEX = ((3, 5, 0), (3, 5, 2))
FAULTS: tuple[Fault, ...] = (
    Fault(
        "after a crash its members may hold different data (etcd#13766)",
        (_EARLY_INDEX,),
    ),
    Fault(
        "a cluster of one may acknowledge what it has not written (etcd#14370)",
        (((3, 4, 0), (3, 4, 20)), ((3, 5, 0), (3, 5, 4))),
    ),
    Fault(
        "a crash during a defragmentation may leave its members with different data (etcd#14730)",
        (((3, 5, 0), (3, 5, 5)),),
        of_defragmentation=True,
    ),
    Fault(
        "with users and roles, a member that is added may come to differ from the others",
        (((3, 4, 20), (3, 4, 21)), ((3, 5, 5), (3, 5, 5))),
    ),
    Fault(
        "a crash during a compaction may set the revision back (etcd#17780)",
        (((3, 4, 0), (3, 4, 31)), ((3, 5, 0), (3, 5, 13))),
    ),
    Fault(
        "a defragmentation while a snapshot arrives may corrupt the db",
        (((3, 4, 0), (3, 4, 37)), ((3, 5, 0), (3, 5, 22)), ((3, 6, 0), (3, 6, 4))),
        of_defragmentation=True,
    ),
    Fault(
        "a write transaction that fails may be applied in part (etcd#18799)",
        (((3, 5, 5), (3, 5, 16)),),
    ),
    Fault(
        "a promoted learner may remain a learner in the db, which can break an upgrade to 3.6 (etcd#19563, etcd#20797)",
        (((3, 5, 1), (3, 5, 23)),),
    ),
    Fault(
        "a power cut may lose a snapshot that a member has just received, and keep it from starting (etcd#22472)",
        (((3, 4, 0), (3, 4, _UNFIXED)), ((3, 5, 0), (3, 5, 34)), ((3, 6, 0), (3, 6, 14)), ((3, 7, 0), (3, 7, 1))),
        serious=False,
    ),
    Fault(
        "members may diverge after a write transaction that also reads at a compacted revision (etcd#21432)",
        (((3, 4, 0), (3, 4, _UNFIXED)), ((3, 5, 0), (3, 5, _UNFIXED)), ((3, 6, 0), (3, 6, _UNFIXED))),
        serious=False,
    ),
)
"""The worst first."""


def numbers(version: str) -> Version:
    """A version, to compare; what is none comes before every version."""
    try:
        return tuple(int(part) for part in version.split("."))
    except ValueError:
        return ()


def minor_of(version: str) -> str:
    """``3.5`` of ``3.5.30``."""
    return ".".join(version.split(".")[:2])


def can_bump(version: str) -> bool:
    """Whether a version's restore knows --bump-revision (3.4.27, 3.5.10, 3.6.0)."""
    known = numbers(version)
    return known >= _BUMP_SINCE.get(known[:2], max(_BUMP_SINCE.values()))


def may_save_index_early(version: str) -> bool:
    """Return whether a crash may leave a db whose consistent index is ahead of its data (etcd#13766)."""
    return _EARLY_INDEX[0] <= numbers(version) <= _EARLY_INDEX[1]


def known_faults(version: str) -> tuple[str, ...]:
    """What is known to be wrong with a version, the worst first; empty for one that is not understood."""
    return tuple(fault.what for fault in _faults_of(version))


def _faults_of(version: str) -> list[Fault]:
    known = numbers(version)
    return [fault for fault in FAULTS if any(first <= known <= last for first, last in fault.versions)]


def defragmentation_faults(version: str) -> tuple[str, ...]:
    """Return those of :func:`known_faults` that a defragmentation can trigger."""
    return tuple(fault.what for fault in _faults_of(version) if fault.of_defragmentation)


def serious_faults(version: str) -> tuple[str, ...]:
    """Return those of :func:`known_faults` that call for an upgrade."""
    return tuple(fault.what for fault in _faults_of(version) if fault.serious)


def lesser_faults(version: str) -> list[tuple[str, str]]:
    """Return the rest of :func:`known_faults`, each with the next version that fixes it."""
    faults = [fault for fault in _faults_of(version) if not fault.serious]
    return [(fault.what, ".".join(map(str, _next_without(fault, numbers(version))))) for fault in faults]


def _next_without(fault: Fault, version: Version) -> Version:
    for first, last in fault.versions:
        if first <= version <= last:
            major, minor, patch = last
            version = (major, minor + 1, 0) if patch == _UNFIXED else (major, minor, patch + 1)
    return version


def mended_in(version: str) -> str:
    """Return the first version of the same minor line with every fix that the line got; empty if ``version`` has them all."""
    known = numbers(version)
    lasts = [last for fault in FAULTS for first, last in fault.versions if first[:2] == known[:2] and known <= last]
    patches = [last[2] + 1 for last in lasts if last[2] != _UNFIXED]
    return f"{minor_of(version)}.{max(patches)}" if patches else ""


def of_image(name: str) -> str:
    """The version that the tag of an image tells; empty where it tells none."""
    match = re.search(r"\d+\.\d+\.\d+", name.partition("@")[0].rpartition(":")[2])
    return match.group(0) if match else ""
