"""What a start of etcd needs from its host, as one table.

Each check reports findings. A danger is a fact that was measured during this survey, and that makes a start fail or
harms the data. Only such a finding refuses a run. Anything that is known only from an earlier start is a warning. So is
a fact that the member's unit may change before its program runs.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

if TYPE_CHECKING:  # the command line imports this module for the names alone
    from requorum.survey.evidence.model import MemberEvidence
    from requorum.survey.evidence.start import Preparation
    from requorum.verdict.codes import FindingCode
    from requorum.verdict.model import Finding


@dataclass(frozen=True, slots=True)
class StartCheck:
    """One precondition of a start. ``name`` is the value for ``--ignore-check``, and ``codes`` are its findings."""

    name: str
    needs: str
    codes: tuple[FindingCode, ...]


START_CHECKS = (
    StartCheck("mount", "the volume that holds the data is mounted", ("volume-not-mounted", "files-hidden-by-mount")),
    StartCheck("space", "the file system has free space", ("disk-full",)),
    StartCheck("inodes", "the file system has free inodes", ("no-inodes",)),
    StartCheck("permissions", "etcd's user can reach its data and read its TLS files", ("path-denied",)),
    StartCheck("proxy-dir", "the data dir is not that of a proxy", ("proxy-dir",)),
    StartCheck("address", "the host has the addresses that etcd listens on", ("address-not-local",)),
    StartCheck("port", "etcd's ports are free", ("port-in-use",)),
    StartCheck("name-resolution", "the members' host names resolve", ("unresolved-name",)),
    StartCheck(
        "certificate-dates",
        "the certificates exist and are valid now",
        (
            "certificate-unreadable",
            "certificate-expired",
            "certificate-not-yet-valid",
            "kubelet-certificate-expired",
            "kubernetes-certificate-expired",
        ),
    ),
    StartCheck("certificate-names", "the certificates cover the member's URLs", ("certificate-name-mismatch",)),
    StartCheck("certificate-issuer", "the members trust each other's certificates", ("certificate-untrusted",)),
    StartCheck(
        "node-files",
        "the files of kubelet, the runtime and the images are intact",
        (
            "runtime-db-damaged",
            "runtime-cri-disabled",
            "kubelet-state-damaged",
            "kubelet-certificate-damaged",
            "kubelet-file-damaged",
            "resolver-missing",
            "image-damaged",
        ),
    ),
    StartCheck("sysctl", "the kernel has the settings that kubelet requires", ("sysctl-rejected",)),
    StartCheck("swap", "swap is off, if kubelet requires that", ("swap-enabled",)),
    StartCheck("cgroup-driver", "kubelet and the runtime use one cgroup driver", ("cgroup-driver-mismatch",)),
    StartCheck("supervisor", "kubelet and the container runtime can run", ("runtime-down", "kubelet-down")),
    StartCheck("peer-connection", "each host can connect to the other members' peer URLs", ("peer-unreachable",)),
)
"""The checks, in the order in which their failures are reported as the cause of an outage."""

_TLS = ("certificate-dates", "certificate-names", "certificate-issuer")
_CHANGED_BY: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(("credentials", "own mounts"), ("permissions", *_TLS)),
    **dict.fromkeys(("privileges", "chown", "chgrp", "chmod", "setfacl"), ("permissions",)),
    "swapoff": ("swap",),
    "sysctl": ("sysctl",),
    **dict.fromkeys(("own directories", "mkdir", "sleep", "echo", "test", "true", "docker", "podman"), ()),
}
"""The checks whose outcome each preparation may change. Installers run Docker and Podman to remove the old container.

Any other command may change every check, except that of the mount: the survey has not read the data that it hides.
"""

RECORDED_REVISION = "recorded-revision"
"""The value for ``--ignore-check`` that makes a plan simulate a replay, whatever the WAL archive has recorded."""


def check_of(code: str) -> str:
    """Return the name of the check that reports a finding, or an empty string."""
    return next((check.name for check in START_CHECKS if code in check.codes), "")


def obstacles_among(findings: Iterable[Finding]) -> list[Finding]:
    """Return the findings that refuse a start, in the order of the checks."""
    dangers = [finding for finding in findings if finding.level == "danger"]
    return [finding for check in START_CHECKS for finding in dangers if finding.code in check.codes]


def with_overrides(findings: Iterable[Finding], ignored: Collection[str]) -> tuple[Finding, ...]:
    """Return the findings, with the dangers of the ``ignored`` checks lowered to warnings."""
    return tuple(
        replace(finding, level="warning", fix=finding.advice)
        if finding.level == "danger" and check_of(finding.code) in ignored
        else finding
        for finding in findings
    )


def changed_by_unit(member: MemberEvidence, check: str) -> Preparation | None:
    """Return a preparation in a member's unit that may change the outcome of a check."""
    of_any_command = (check,) if check not in ("", "mount") else ()
    return next((it for it in member.start.preparations if check in _CHANGED_BY.get(it.what, of_any_command)), None)


def with_preparations(findings: Iterable[Finding], members: Iterable[MemberEvidence]) -> tuple[Finding, ...]:
    """Return the findings, with each danger that a member's unit may remove lowered to a warning."""
    by_name = {member.name: member for member in members}

    def judge(finding: Finding) -> Finding:
        member = by_name.get(finding.subject) if finding.level == "danger" else None
        if item := member and changed_by_unit(member, check_of(finding.code)):
            return replace(
                finding,
                level="warning",
                text=f"{finding.text}, unless {item.setting} at {item.where} helps",
                fix=finding.advice,
            )
        return finding

    return tuple(map(judge, findings))
