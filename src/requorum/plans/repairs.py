"""Decide which files a recovery changes: to renew certificates, to give a host its new address, or to rebuild them.

Invariants:

1. No CA is written, and no certificate gets another issuer.
2. A certificate keeps every name that it has, and its type of key. It ends no earlier than before, or the plan warns.
3. Everything that would stop a repair is refused here, before anything is changed.
"""

import ipaddress
import math
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from requorum.base.errors import Refused, UsageError
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.phrases import format_count, join_names
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.base.messages.suggestion import suggest
from requorum.plans import gates, outlines, repair_advice
from requorum.plans.choices import NO_CHOICES, Choices
from requorum.plans.model import Plan
from requorum.plans.repair_advice import Problem
from requorum.survey.evidence.kubeadm import (
    KUBELET,
    NO_REPAIR,
    SERVING,
    Edit,
    HostRepair,
    Installation,
    Issued,
    Lifetime,
    Move,
    Reissue,
    Repair,
)
from requorum.survey.evidence.model import MemberEvidence, Survey, traits_of
from requorum.survey.evidence.node import OF_RUNTIME, REPAIRABLE, NodeFacts
from requorum.verdict.checks import node
from requorum.verdict.checks.clocks import suspected_clock_error
from requorum.verdict.cluster.addresses import is_routable, known_addresses, suggest_addresses
from requorum.verdict.model import Finding, Verdict

VALIDITY_SECONDS = 365 * 86400
"""How long kubeadm's certificates are valid by default."""
_DAY = 86400
_MAX_BACKDATING_SECONDS = 900
_EXPIRED = (
    "certificate-expired",
    "kubelet-certificate-expired",
    "kubernetes-certificate-expired",
    "kubelet-certificate-damaged",
)


@dataclass(frozen=True, slots=True)
class Found:
    """The repairs to make, and the warnings for the plan."""

    repair: Repair = NO_REPAIR
    warnings: tuple[Reason, ...] = ()


def parse_addresses(words: Sequence[str]) -> dict[str, str]:
    """Return the new address for each name in ``--change-address`` arguments. Raises UsageError."""
    addresses: dict[str, str] = {}
    for word in words:
        name, _, text = word.rpartition("=")
        try:
            address = str(ipaddress.ip_address(text))
        except ValueError:
            address = ""
        if not name or not is_routable(address):
            hint = "give the host and its new IP address, as in `--change-address cp1=10.0.0.21`"
            raise UsageError(f"--change-address {word}: not a host and its address", hint=hint)
        if addresses.setdefault(name, address) != address:
            raise UsageError(f"--change-address gives {name} two addresses")
    if len({*addresses.values()}) < len(addresses):
        raise UsageError("--change-address gives two hosts the same address")
    return addresses


def choose(
    survey: Survey, hosts: Sequence[Installation], *, renew: bool, addresses: Mapping[str, str], files: bool = False
) -> Repair:
    """Return the repairs for the hosts, which may be none. ``addresses`` has new addresses by host name.

    With ``files``, the damaged files of kubelet and containerd are rebuilt.

    Raises Refused, with every problem and the commands for it, if a repair that is needed cannot be made.
    """
    problems = [problem for host in hosts if (problem := _address_problem(survey, host, addresses))]
    moves = tuple(_moves(survey, hosts, addresses))
    repairs = []
    for host in hosts:
        repair = HostRepair(
            host=host.host,
            setup=replace(host.setup, address=addresses.get(host.host, host.setup.address)),
            edits=tuple(_edits(host, moves)),
            reissues=tuple(_reissues(host, moves)),
            renewals=tuple(item.name for item in host.issued if renew and _is_due(survey, host, item)),
        )
        repair = replace(repair, lifetimes=tuple(_lifetimes(host, repair)))
        repair = _with_faults(survey, repair) if files else repair
        problems += _problems(survey, host, repair, renew=renew)
        if repair.edits or repair.reissues or repair.renewals or repair.faults:
            repairs.append(repair)
    if problems:
        raise Refused(
            f"cannot repair {'; '.join(dict.fromkeys(f'{problem.host}: {problem.why}' for problem in problems))}",
            code="repair-refused",
            changed="nothing was changed",
            hint=join_hints(dict.fromkeys(problem.remedy for problem in problems)),
        )
    if gates.is_down(survey):
        return Repair(hosts=tuple(repairs), moves=moves)
    # Certificates that are still valid are no reason for an outage.
    has_expired = any(is_expired(item, host.clock) for host in hosts for item in host.issued)
    if not (moves or has_expired or any(repair.faults for repair in repairs)):
        return NO_REPAIR
    running = [member.name for member in survey.members if member.known_process and member.known_process.running]
    return Repair(hosts=tuple(repairs), moves=moves, serving=tuple(running or gates.members_with_leader(survey)))


def _with_faults(survey: Survey, repair: HostRepair) -> HostRepair:
    facts = next((host.node for host in survey.hosts if host.name == repair.host and host.node), NodeFacts())
    faults = tuple(fault for fault in facts.faults if fault.kind in REPAIRABLE)
    in_runtime = any(fault.kind in OF_RUNTIME for fault in faults)
    return replace(repair, faults=faults, containerd=facts.containerd if in_runtime else None)


def is_expired(item: Issued, clock: float) -> bool:
    """Return whether a certificate has expired. One that cannot be read counts too."""
    return item.certificate.not_after < clock


def _is_due(survey: Survey, host: Installation, item: Issued) -> bool:
    """Return whether to renew a certificate.

    One that is still valid is renewed too if that extends it: a host that joined a day later would cause the same outage
    a day later. kubelet renews its own for as long as it is valid.
    """
    if is_expired(item, host.clock):
        return True
    extends = item.name != KUBELET and item.certificate.not_after < host.clock + VALIDITY_SECONDS
    return extends and not host.obstacle and not _signing_problem(survey, host, item)


def _lifetimes(host: Installation, repair: HostRepair) -> Iterator[Lifetime]:
    for item in host.issued:
        if item.name in repair.renewals or any(item.name == it.name for it in repair.reissues):
            least = VALIDITY_SECONDS if item.name in repair.renewals else 0
            seconds = max(lifetime_of(item, host.clock), least) if host.setup.sets_lifetimes else VALIDITY_SECONDS
            old_end = item.certificate.not_after
            yield Lifetime(name=item.name, seconds=seconds, old_end=old_end, new_end=host.clock + seconds)


def lifetime_of(item: Issued, clock: float) -> int:
    """Return the period for which a certificate was issued, in whole days.

    Before 1.31, kubeadm began each certificate with its CA, so the span grows with every renewal. Only a span of whole
    days, apart from some backdating, is taken for a chosen one. Otherwise the end date is kept.
    """
    span = item.certificate.not_after - item.certificate.not_before
    days = round(span / _DAY)
    if item.certificate.not_before and days and abs(span - days * _DAY) <= _MAX_BACKDATING_SECONDS:
        return days * _DAY
    return max(math.ceil((item.certificate.not_after - clock) / _DAY) * _DAY, VALIDITY_SECONDS)


def _member_on(survey: Survey, host: str) -> MemberEvidence | None:
    return next((member for member in survey.members if member.host == host), None)


def _own_addresses(survey: Survey, host: Installation) -> list[str]:
    """Return the addresses that a host is known by. The member list has the old one even after an edit by hand."""
    member = _member_on(survey, host.host)
    known = known_addresses(survey, member) if member else ()
    return [*dict.fromkeys((*known, *filter(is_routable, host.advertised)))]


def _moves(survey: Survey, hosts: Sequence[Installation], addresses: Mapping[str, str]) -> Iterator[Move]:
    own = {host.host: _own_addresses(survey, host) for host in hosts}
    # An address that the API servers of several hosts advertise is a virtual one, which no host has to have.
    shared = Counter(address for host in hosts for address in host.advertised)
    for host in hosts:
        if not (new := addresses.get(host.host)):
            continue
        others = [old for old in own[host.host] if old != new and (":" in old) == (":" in new) and shared[old] < 2]
        # An address that the host still has belongs to a second network, unless the host is known by no other.
        gone = [old for old in others if old not in host.addresses]
        if not gone and len(others) == 1 and new not in own[host.host]:
            gone = others
        yield from (Move(host=host.host, old=old, new=new) for old in gone)


def _address_problem(survey: Survey, host: Installation, addresses: Mapping[str, str]) -> Problem | None:
    if not (new := addresses.get(host.host)):
        return None
    member, own = _member_on(survey, host.host), _own_addresses(survey, host)
    if host.obstacle == "other-installer" or (member and not traits_of(member.known_deployment).manifest):
        return repair_advice.address_without_kubeadm(host.host, member, [old for old in own if old != new], new)
    if host.addresses and new not in host.addresses and "address" not in survey.ignored_checks:
        return repair_advice.not_local(host, new)
    if own and not any((":" in old) == (":" in new) for old in own):
        return repair_advice.other_family(host.host, new)
    return None


def _edits(host: Installation, moves: Sequence[Move]) -> Iterator[Edit]:
    own = [move for move in moves if move.host == host.host]
    for path, found in (*host.manifests.items(), *host.settings.items(), *host.kubeconfigs.items()):
        stale = [move.old for move in moves if move.old in found]
        # The host's new address can be another host's old one. In a file that describes this host and no longer has its
        # old address, the operator has written it.
        if path not in host.kubeconfigs and not any(move.old in found for move in own):
            stale = [old for old in stale if old not in {move.new for move in own}]
        if stale:
            yield Edit(path=path, old=tuple(stale), manifest=path in host.manifests)


def _reissues(host: Installation, moves: Sequence[Move]) -> Iterator[Reissue]:
    for item in host.issued:
        names = item.certificate.names
        added = [move.new for move in moves if move.old in names and move.new not in names]
        if added and item.name in SERVING:
            yield Reissue(name=item.name, names=tuple(dict.fromkeys((*names, *added))))


def _problems(survey: Survey, host: Installation, repair: HostRepair, *, renew: bool) -> Iterator[Problem]:
    new_names = {item.name: item.names for item in repair.reissues}
    signed = {*repair.renewals, *new_names}
    if signed and host.obstacle:
        yield repair_advice.kubeadm_unusable(host)
    for item in host.issued:
        if (item.name in signed or (renew and item.ca.not_after < host.clock and not item.ca.fault)) and (
            problem := _signing_problem(survey, host, item, new_names.get(item.name, ()))
        ):
            yield problem
    if renew and (expired := _expired_elsewhere(survey, host)):
        yield repair_advice.renewal_without_kubeadm(host.host, _member_on(survey, host.host), expired)


def _expired_elsewhere(survey: Survey, host: Installation) -> list[str]:
    """Return the expired certificates that a host needs, but that are not kubeadm's."""
    member, evidence = _member_on(survey, host.host), next(item for item in survey.hosts if item.name == host.host)
    needed = (
        *(member.certificates if member else ()),
        *(evidence.certificates if host.obstacle == "other-installer" else ()),
    )
    known = {path for item in host.issued for path in (item.certificate.path, item.ca.path)}
    return [item.path for item in needed if not item.fault and item.not_after < host.clock and item.path not in known]


def _signing_problem(survey: Survey, host: Installation, item: Issued, names: Sequence[str] = ()) -> Problem | None:
    # By a clock that is far ahead, everything has expired, and what is issued is not valid yet on other hosts.
    actual_time = host.clock - suspected_clock_error(survey, host.host)
    if any(actual_time < it.not_after < host.clock for it in (item.certificate, item.ca)):
        return repair_advice.clock_ahead(host.host)
    if item.ca.fault or not item.has_ca_key:
        return repair_advice.ca_missing(host, item, names)
    if item.ca.not_after < host.clock:
        return repair_advice.ca_expired(host, item)
    return repair_advice.foreign(host, item) if item.foreign else None


def leftovers(survey: Survey, hosts: Sequence[Installation], repair: Repair) -> Iterator[Reason]:
    """Yield a warning for each host and file that the repair does not reach."""
    for host in hosts:
        for path, found in host.others.items():
            # With a host's new address in it, the file has been corrected, even if that is another host's old one.
            if moves := [move for move in repair.moves if move.old in found and move.new not in found]:
                yield repair_advice.stale_file(host.host, path, moves)
    for changed in repair.hosts:
        if names := [item.name for item in changed.lifetimes if item.new_end < item.old_end - _DAY]:
            yield repair_advice.shortened(changed, names)
    inspected = {host.host for host in hosts}
    has_control_plane = any(host.obstacle != "other-installer" for host in hosts)
    for name in (*(host.name for host in survey.hosts), *(host.name for host in survey.powered_off)):
        if repair.hosts and repair.uses_kubeadm and has_control_plane and name not in inspected:
            yield repair_advice.host_skipped(name, repair)


def add_to(plan: Plan, repair: Repair, warnings: Sequence[Reason]) -> Plan:
    """Return a recovery that also makes the repairs."""
    if not repair:
        return plan
    outline = outlines.START if plan.kind == "start as is" else outlines.REBUILD
    return outlines.with_phases(add_warnings(replace(plan, repairs=repair), *warnings), outline)


def reports_expiry(verdict: Verdict) -> bool:
    """Return whether a finding reports an expired certificate, for which a wrong clock is not to blame."""
    return any(finding.code in _EXPIRED and finding.name != "clocks" for finding in verdict.findings)


def reports_damaged_files(verdict: Verdict) -> bool:
    """Return whether a finding reports a file of kubelet or containerd that a repair can rebuild."""
    return any(finding.code in node.REPAIRED for finding in verdict.findings)


def is_repaired(finding: Finding) -> bool:
    """Return whether a finding is of a kind that the repairs address."""
    return finding.code in ("address-not-local", *node.REPAIRED) or (
        finding.code in _EXPIRED and finding.name != "clocks"
    )


def combined_hint(survey: Survey, verdict: Verdict, choices: Choices) -> str | Hint:
    """Return the command with every repair that is needed, unless a finding's fix is the same.

    A fix names only its own repair, and none of the operator's other choices.

    ``survey`` and ``verdict`` already reflect the repairs in ``choices``.
    """
    missing = {member.host for member in survey.members if member.start.missing_addresses}
    moves = [f"{host}={new[0]}" for host, (_, new) in suggest_addresses(survey).items() if host in missing]
    expired = reports_expiry(verdict) and any(member.start.kubeadm for member in survey.members)
    renew, addresses = choices.renew_certificates or expired, (*choices.change_address, *moves)
    files = choices.repair_files or reports_damaged_files(verdict)
    needed = replace(choices, renew_certificates=renew, change_address=addresses, repair_files=files)
    count = renew + files + len(addresses)
    if needed == choices or (choices == NO_CHOICES and count < 2):
        return ""
    together = "the repairs must be made together: " if count > 1 else ""
    return Hint(f"{together}run ", suggest("recover", *needed.args))


def notes(plan: Plan) -> Iterator[str]:
    """Say what the plan repairs on each host."""
    if not (repair := plan.repairs):
        return
    for move in repair.moves:
        yield f"the address of {move.host} changes from {move.old} to {move.new}"
    for host in repair.hosts:
        if host.edits:
            yield f"{host.host} gets the new address in {join_names([edit.path.rpartition('/')[2] for edit in host.edits])}"
        if host.reissues:
            names = join_names([item.name for item in host.reissues])
            yield f"{host.host}: kubeadm adds the new address to the certificates {names}"
        if host.renewals:
            count = format_count(len(host.renewals), "certificate")
            yield f"{host.host}: kubeadm renews {count}: {', '.join(host.renewals)}"
        if state := [fault.name for fault in host.faults if fault.kind not in OF_RUNTIME]:
            yield f"{host.host}: kubelet writes {join_names(state)} again; the old files are kept until cleanup"
        if host.containerd:
            yield (
                f"{host.host}: every container is removed, and containerd imports its images again; its old state is "
                f"kept in {host.containerd.root} until cleanup"
            )
    if repair.uses_kubeadm:
        yield from _end_dates(repair)
        yield f"no CA is changed, and each replaced file is kept as NAME.requorum-{plan.run}-* until cleanup"


def _end_dates(repair: Repair) -> Iterator[str]:
    """Yield a line for each pair of end dates. Hosts on which the same certificates have them share a line."""
    hosts_by_change: dict[str, list[str]] = {}
    for host in repair.hosts:
        names_by_dates: dict[str, list[str]] = {}
        for item in host.lifetimes:
            old, new = _date(item.old_end), _date(item.new_end)
            names_by_dates.setdefault(f"stays {old}" if old == new else f"changes from {old} to {new}", []).append(
                item.name
            )
        for dates, names in names_by_dates.items():
            which = "these certificates" if len(names_by_dates) == 1 else join_names(names)
            hosts_by_change.setdefault(f"the end date of {which} {dates}", []).append(host.host)
    return (f"{join_names(hosts)}: {change}" for change, hosts in hosts_by_change.items())


def _date(seconds: float) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(seconds)) if seconds else "unknown"
