"""Check that the available etcd binaries are compatible with the version that wrote the data."""

import re
from collections.abc import Sequence

from requorum.etcd.versions import minor_of
from requorum.survey.evidence.model import DbEvidence, MemberEvidence, Survey
from requorum.verdict.model import Finding

_DIGITS = re.compile("[0-9]{1,9}")


def binary_version(member: MemberEvidence, survey: Survey) -> str:
    """Return the etcd version that the member would start with, or an empty string if it is unknown."""
    if member.known_deployment and member.known_deployment.version:
        return member.known_deployment.version
    return member.known_tools.version if member.known_tools else survey.etcd_version


def data_minor(members: Sequence[MemberEvidence]) -> str:
    """Return the highest cluster version (major.minor) in the members' dbs, or an empty string if none is set.

    The cluster version only increases. "3.0" is ignored: it is etcd's placeholder (``MinClusterVersion``) for the few
    seconds after the first start, until the members agree on a version.
    """
    return _highest_minor([member.readable_db.cluster_version for member in members if member.readable_db])


def snapshot_minor(snapshot: DbEvidence) -> str:
    """Return the version (major.minor) that wrote a snapshot, or an empty string if it is not recorded."""
    return _highest_minor([snapshot.cluster_version, snapshot.storage_version])


def newer_data_minor(survey: Survey) -> str:
    """Return the version of the members' data if it is too new for a member's binaries, or else an empty string."""
    minor = data_minor(survey.members)
    return minor if any(_minors_ahead(minor, binary_version(member, survey)) < 0 for member in survey.members) else ""


def _highest_minor(versions: Sequence[str]) -> str:
    return max(
        (version for version in map(minor_of, versions) if version != "3.0" and _parse_minor(version)),
        key=lambda version: _parse_minor(version) or (0, 0),
        default="",
    )


def _parse_minor(minor: str) -> tuple[int, int] | None:
    """Parse "3.5" as ``(3, 5)``. Return None for an invalid version, which a damaged db can contain."""
    major, _, rest = minor.partition(".")
    return (int(major), int(rest)) if _DIGITS.fullmatch(major) and _DIGITS.fullmatch(rest) else None


def _minors_ahead(data_version: str, version: str) -> int:
    """Return how many minor versions the binary is ahead of the data, or 0 if either version is unknown."""
    data_number, binary_number = _parse_minor(data_version), _parse_minor(minor_of(version))
    if data_number is None or binary_number is None:
        return 0
    (major, minor), (other_major, other_minor) = data_number, binary_number
    return other_minor - minor if major == other_major else 100


def upgrade_findings(survey: Survey, members: Sequence[MemberEvidence], data_version: str = "") -> list[Finding]:
    """Return a warning for each member whose next start would upgrade its data to the next minor version.

    ``data_version`` is the version of the data that the members will start with. It defaults to that of their dbs.
    """
    data_version = data_version or data_minor(members)
    findings = []
    for member in members:
        version = binary_version(member, survey)
        if _minors_ahead(data_version, version) == 1 and member.known_deployment:
            text = (
                f"starting etcd {version} would upgrade the data from {data_version}; once all members have "
                f"upgraded, etcd {data_version} can no longer open the data"
            )
            if data_version == "3.5":
                text += (
                    "; etcd 3.6 does not start if the v2 store still has data. Members that were removed on a "
                    "3.5 release older than 3.5.26 may reappear (etcd#20967)"
                )
            findings.append(Finding(code="minor-upgrade", level="warning", subject=member.name, text=text))
    return findings


def refusal(survey: Survey, members: Sequence[MemberEvidence], *, as_is: bool) -> tuple[str, str]:
    """Return an error message and a hint if the etcd binaries are incompatible with the data, or else two empty
    strings.

    Binaries must have the minor version that wrote the data, or the next minor version. For a rebuild (``as_is`` is
    false), at least one member must have binaries of the minor version that wrote the data.
    """
    data_version = data_minor(members)
    usable = [member for member in members if member.known_place and not member.known_place.obstacle]
    has_matching_binaries = any(minor_of(binary_version(member, survey)) == data_version for member in usable)
    allowed = (0, 1) if as_is or has_matching_binaries else (0,)
    incompatible = [
        member for member in members if _minors_ahead(data_version, binary_version(member, survey)) not in allowed
    ]
    if not incompatible:
        return "", ""
    db_versions = [f"{member.name} ({member.readable_db.cluster_version})" for member in members if member.readable_db]
    binary_versions = ", ".join(f"{member.name} {binary_version(member, survey)}" for member in members)
    text = (
        f"the data was written by etcd {data_version} ({', '.join(db_versions)}), but the available binaries include a "
        f"different minor version ({binary_versions}); recovery requires the minor version that wrote the data"
    )
    return text, _install_hint(data_version, incompatible)


def snapshot_refusal(survey: Survey, members: Sequence[MemberEvidence], snapshot: DbEvidence) -> tuple[str, str]:
    """Return an error message and a hint if a snapshot is too new for a member's binaries, or two empty strings."""
    minor = snapshot_minor(snapshot)
    older = [member for member in members if _minors_ahead(minor, binary_version(member, survey)) < 0]
    if not older:
        return "", ""
    installed = ", ".join(f"{member.name} {binary_version(member, survey)}" for member in older)
    text = f"{snapshot.path} was written by etcd {minor}, which is newer than the available binaries ({installed})"
    return text, f"use a snapshot from before the upgrade, or {_install_hint(minor, older)}"


def _install_hint(data_version: str, members: Sequence[MemberEvidence]) -> str:
    instructions = {
        member.name: ""
        if member.known_deployment is None
        else member.known_deployment.upgrade(data_version, member.host)
        for member in members
    }
    hints = []
    if unmanaged := [name for name, instruction in instructions.items() if not instruction]:
        hints.append(f"supply etcd and etcdctl {data_version} for {', '.join(unmanaged)} with `--etcd-dir DIR`")
    hints += [instruction for instruction in instructions.values() if instruction]
    return "; ".join(hints) + "; then rerun the command"
