"""Judge the cause that a verdict names by what the case injected. No code is shared with requorum."""

from collections.abc import Mapping, Sequence
from random import Random

from lab.field.member import Member

from . import outage
from .cases import Case, TenantCase

FAULT_CODES = {
    "unmounted-fstab": "volume-not-mounted",
    "unmounted-unit": "volume-not-mounted",
    "late-mount": "files-hidden-by-mount",
    "full-disk": "disk-full",
    "no-inodes": "no-inodes",
    "closed-parent": "path-denied",
    "proxy-dir": "proxy-dir",
    "removed-address": "address-not-local",
    "taken-client-port": "port-in-use",
    "taken-peer-port": "port-in-use",
    "blocked-peer-port": "peer-unreachable",
    "firewall": "peer-unreachable",
    "unresolved-names": "unresolved-name",
    "expired-certificates": "certificate-expired",
    "foreign-certificates": "certificate-name-mismatch",
    "memory-limit": "oom-killed",
    "start-timeout": "start-timed-out",
    "disabled-unit": "stopped",
    "no-restart-policy": "stopped",
    "late-settings": "settings-not-in-effect",
    "rival-unit": "other-unit-has-data",
    "masked-runtime": "runtime-down",
    "broken-runtime": "runtime-down",
}
BAD_DB, BAD_WAL = {"db-damaged", "db-missing"}, {"wal-damaged", "wal-missing"}
"""A file that is too damaged to use may be called missing."""
NO_DATA, DATA_ELSEWHERE = {"db-missing", "wal-missing"}, {"data-moved"}
EVENT_CODES = {
    "off": {"host-unreachable"},
    "gone": {"host-unreachable"},
    "blank": NO_DATA,
    "uninstalled": NO_DATA,
    "remove-wal": {"wal-missing"},
    "remove-member": NO_DATA,
    "kubeadm-reset": NO_DATA,
    "restore-one": {"other-cluster"},
    "force-one": set(),
    "force-and-leave": set(),
    "copy-data": {"copied-disk"},
}
"""The codes that are true of a host after an event, in place of those of its damage."""


def true_causes(case: Case, members: Sequence[Member]) -> dict[str, set[str]]:
    """Return the codes that the first verdict may name for each host. A host fault must come before any damage."""
    if case.fault:
        # Both ends of a blocked connection are unable to reach a peer.
        affected = members if case.fault == "blocked-peer-port" else case.faulty(members)
        return {member.host.name: {FAULT_CODES[case.fault]} for member in affected}
    order = outage.damage_order(members, Random(case.seed))
    codes = _damage_codes(case.damage, len(members), wiped=case.layout.after_bootstrap == "existing")
    truth = {member.host.name: found for member, found in zip(order, codes, strict=False)}
    if case.event in ("force-one", "force-and-leave"):  # the forced member drops the others from its cluster
        truth = {member.host.name: {"member-removed", *truth.get(member.host.name, ())} for member in members}
    struck = [member.host.name for member in case.struck(members)]
    if case.event == "etcdctl-remove":
        return truth | {host: {"member-removed", *truth.get(host, ())} for host in struck}
    if case.event == "kubeadm-reset" and case.layout.separate_wal:  # it empties only the data dir
        return truth | {host: {"db-missing"} | (truth.get(host, set()) & BAD_WAL) for host in struck}
    return truth | {member.host.name: EVENT_CODES[case.event] for member in case.struck(members)}


def true_tenant_causes(case: TenantCase, members: Sequence[str]) -> dict[str, set[str]]:
    """Return the codes that the first verdict may name for each container or pod."""
    codes = _injected_codes(case, members)
    if case.damage in ("scaled-to-zero", "deleted-claims") and case.layout.removes_members:
        return {member: found | {"member-removed"} for member, found in codes.items()}
    return codes


def _injected_codes(case: TenantCase, members: Sequence[str]) -> dict[str, set[str]]:
    if case.abandons_volumes:
        return dict.fromkeys(members, DATA_ELSEWHERE)
    if case.damage in ("deleted-claims", "deleted-live-claims"):
        emptied = outage.without_claims(members, case.seed)
        # With one claim gone, the others would be enough, so the scaling is what stopped the cluster.
        stopped = {"stopped"} if case.damage == "deleted-claims" and len(emptied) == 1 else set()
        return {member: stopped | (NO_DATA if member in emptied else set()) for member in members}
    order = outage.damage_order(members, Random(case.seed))
    return dict(zip(order, _damage_codes(case.damage, len(members)), strict=False))


def _damage_codes(damage: str, count: int, *, wiped: bool = False) -> list[set[str]]:
    """Return the true codes for each member, in the order in which the damage reaches them."""
    holes = [{"wal-damaged"}, *[{"wal-damaged", "db-missing"}] * 2] if count > 1 else [BAD_DB]
    return {
        "holes": holes,
        "flipped-wals": [{"wal-damaged"}] * 3,
        "torn-dbs": [BAD_DB] * 3,
        "one-member": [BAD_DB | BAD_WAL],
        "majority": [BAD_DB | BAD_WAL] * 2,
        "all-disks": [NO_DATA if wiped else BAD_DB | BAD_WAL] * 3,
        "wrong-owner": [{"files-denied"}] * 3,
        "compose-down": [{"stopped"}] * 3,
        "scaled-to-zero": [{"stopped"}] * 3,
        outage.INTACT: [],
    }[damage]


def why_wrong(cause: Mapping[str, str] | None, truth: Mapping[str, set[str]], hosts: Mapping[str, str]) -> str:
    """Return why a cause is wrong, or an empty string. ``hosts`` maps the names of members to their hosts."""
    expected = "; ".join(f"{' or '.join(sorted(codes))} on {host}" for host, codes in sorted(truth.items()) if codes)
    if not cause:
        return f"no cause is named, but it is {expected}"
    blamed = [hosts.get(name, name) for name in cause["subject"].split(", ") if name]
    is_true = [cause["code"] in truth.get(host, ()) for host in blamed or truth]
    return "" if (all if blamed else any)(is_true) else f"the cause is {expected}, not {dict(cause)}"
