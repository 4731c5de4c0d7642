"""The features of each etcd version, and its known bugs that can damage data.

Sources: etcd#13766 with its post-mortem #13967, #14370, #14730, #17780, and etcd's announcements of the fixed versions
(kubernetes/kubernetes#114064 quotes the one from November 2022). The ranges for #18799, #19563, #21432 and #22472 come
from etcd's changelogs and from the source code of the releases before and after each fix.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Tuple

Version = Tuple[int, ...]

NO_RESTORE_IN_CTL = (3, 6)
"""The first version whose etcdctl no longer has ``snapshot restore``."""

_BUMP_SINCE: dict[Version, Version] = {(3, 4): (3, 4, 27), (3, 5): (3, 5, 10), (3, 6): (3, 6, 0)}
"""The first release of each minor version that supports ``--bump-revision``. All later minor versions support it."""


@dataclass(frozen=True)
class KnownBug:
    """A known etcd bug, with the first and last affected release of each minor version.

    ``serious`` is False if the bug affects at most one member, or is triggered only by requests that Kubernetes does
    not send.
    """

    description: str
    versions: tuple[tuple[Version, Version], ...]
    affects_defragmentation: bool = False
    serious: bool = True


_UNFIXED = 9999
"""A patch number above any real one. It marks a bug as still unfixed in a minor version."""
_EARLY_INDEX = ((3, 5, 0), (3, 5, 2))
KNOWN_BUGS: tuple[KnownBug, ...] = (
    KnownBug(
        "members may have different data after a crash (etcd#13766)",
        (_EARLY_INDEX,),
    ),
    KnownBug(
        "a single-member cluster may acknowledge a write before it is on disk (etcd#14370)",
        (((3, 4, 0), (3, 4, 20)), ((3, 5, 0), (3, 5, 4))),
    ),
    KnownBug(
        "a crash during defragmentation may leave members with different data (etcd#14730)",
        (((3, 5, 0), (3, 5, 5)),),
        affects_defragmentation=True,
    ),
    KnownBug(
        "with authentication enabled, a newly added member may diverge from the others",
        (((3, 4, 20), (3, 4, 21)), ((3, 5, 5), (3, 5, 5))),
    ),
    KnownBug(
        "a crash during compaction may decrease the revision (etcd#17780)",
        (((3, 4, 0), (3, 4, 31)), ((3, 5, 0), (3, 5, 13))),
    ),
    KnownBug(
        "defragmenting a member while it receives a snapshot may corrupt the db",
        (((3, 4, 0), (3, 4, 37)), ((3, 5, 0), (3, 5, 22)), ((3, 6, 0), (3, 6, 4))),
        affects_defragmentation=True,
    ),
    KnownBug(
        "a failed write transaction may be partially applied (etcd#18799)",
        (((3, 5, 5), (3, 5, 16)),),
    ),
    KnownBug(
        "a promoted learner may remain a learner in the db, which can break an upgrade to 3.6 (etcd#19563, etcd#20797)",
        (((3, 5, 1), (3, 5, 23)),),
    ),
    KnownBug(
        "after a power cut, a member may lose a snapshot that it has just received and fail to start (etcd#22472)",
        (((3, 4, 0), (3, 4, _UNFIXED)), ((3, 5, 0), (3, 5, 34)), ((3, 6, 0), (3, 6, 14)), ((3, 7, 0), (3, 7, 1))),
        serious=False,
    ),
    KnownBug(
        "members may diverge after a write transaction that also reads at a compacted revision (etcd#21432)",
        (((3, 4, 0), (3, 4, _UNFIXED)), ((3, 5, 0), (3, 5, _UNFIXED)), ((3, 6, 0), (3, 6, _UNFIXED))),
        serious=False,
    ),
)
"""The known etcd bugs, most severe first."""


def parse(version: str) -> Version:
    """Parse a version into a tuple for comparison. An invalid version gives an empty tuple, which sorts first."""
    try:
        return tuple(int(part) for part in version.split("."))
    except ValueError:
        return ()


def minor_of(version: str) -> str:
    """Return the minor version, such as ``3.5`` for ``3.5.30``."""
    return ".".join(version.split(".")[:2])


def can_bump(version: str) -> bool:
    """Return whether a version's ``snapshot restore`` supports ``--bump-revision`` (since 3.4.27, 3.5.10 and 3.6.0)."""
    parsed = parse(version)
    return parsed >= _BUMP_SINCE.get(parsed[:2], max(_BUMP_SINCE.values()))


def restore_tool(version: str) -> str:
    """Return the name of the tool that has ``snapshot restore`` in a version, preferring etcdctl."""
    return "etcdctl" if () < parse(version) < NO_RESTORE_IN_CTL else "etcdutl"


def has_snap_files(version: str) -> bool:
    """Return whether a version writes .snap files, which etcd 3.8 drops. An unknown version is assumed to."""
    return parse(version) < (3, 8)


def starts_from_snap_file(version: str) -> bool:
    """Return whether a version needs a .snap file to start. Since 3.7, the WAL's record of it is enough."""
    return parse(version) < (3, 7)


def may_save_index_early(version: str) -> bool:
    """Return whether a version has etcd#13766, in which a crash can leave a db's consistent index ahead of its data."""
    return _EARLY_INDEX[0] <= parse(version) <= _EARLY_INDEX[1]


def _bugs_of(version: str) -> list[KnownBug]:
    parsed = parse(version)
    return [bug for bug in KNOWN_BUGS if any(first <= parsed <= last for first, last in bug.versions)]


def defragmentation_bugs(version: str) -> tuple[str, ...]:
    """Return the known bugs of a version that defragmentation can trigger."""
    return tuple(bug.description for bug in _bugs_of(version) if bug.affects_defragmentation)


def serious_bugs(version: str) -> tuple[str, ...]:
    """Return the known bugs of a version that are serious enough to call for an upgrade."""
    return tuple(bug.description for bug in _bugs_of(version) if bug.serious)


def minor_bugs(version: str) -> list[tuple[str, str]]:
    """Return the less serious known bugs of a version, each with the first release that fixes it."""
    bugs = [bug for bug in _bugs_of(version) if not bug.serious]
    return [(bug.description, ".".join(map(str, _first_fixed(bug, parse(version))))) for bug in bugs]


def _first_fixed(bug: KnownBug, version: Version) -> Version:
    for first, last in bug.versions:
        if first <= version <= last:
            major, minor, patch = last
            version = (major, minor + 1, 0) if patch == _UNFIXED else (major, minor, patch + 1)
    return version


def fixed_in(version: str) -> str:
    """Return the patch release to upgrade to from ``version``, or an empty string if no known bug has a newer fix.

    The result is the earliest release of the same minor version that contains every available fix.
    """
    parsed = parse(version)
    last_affected = [
        last for bug in KNOWN_BUGS for first, last in bug.versions if first[:2] == parsed[:2] and parsed <= last
    ]
    patches = [last[2] + 1 for last in last_affected if last[2] != _UNFIXED]
    return f"{minor_of(version)}.{max(patches)}" if patches else ""


def from_image(name: str) -> str:
    """Return the version in an image's tag, or an empty string if the tag has none."""
    match = re.search(r"\d+\.\d+\.\d+", name.partition("@")[0].rpartition(":")[2])
    return match.group(0) if match else ""
