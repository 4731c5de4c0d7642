"""Is this cluster well, and could it be recovered right now? Changes nothing."""

import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from requorum.errors import RequorumError
from requorum.hosts.everywhere import at_once
from requorum.operations import ready
from requorum.operations import survey as surveys
from requorum.operations.hosts import World
from requorum.procedures import shutdown
from requorum.procedures.replace import serves
from requorum.proof import check as checks
from requorum.proof import trends
from requorum.proof.check import Check
from requorum.proof.prove import Asked, Proof, WantsUser, compare
from requorum.reports.survey import SurveyAndVerdict
from requorum.survey import history
from requorum.survey.evidence import Binaries, Certificate, MemberConfig, Survey
from requorum.verdict.values import Finding, Level


@dataclass(frozen=True, slots=True, kw_only=True)
class Checked:
    """The report, what the members answered (None where they could not be compared), and the survey behind both."""

    report: Check
    proof: Proof | None
    judged: SurveyAndVerdict


def check(world: World, *, powered_off: Sequence[str] = (), seen_revision: int = 0) -> Checked:
    """The members' status and hashes, certificates, clocks, alarms, quota, versions, room for a recovery."""
    judged = surveys.judged(surveys.survey_hosts(world, (), powered_off, in_full=False), seen_revision)
    proof, fault, level = compared(world, judged.survey)
    report = checks.judge(
        judged.survey,
        judged.verdict,
        proof,
        fault,
        level,
        world.inventory.accepted,
        [*_over_time(world, judged.survey, proof)],
    )
    if last := ready.last(world.inventory):
        report = replace(report, ready_at=last.at, ready_state=last.state)
    return Checked(report=report, proof=proof, judged=judged)


def compared(world: World, survey: Survey) -> tuple[Proof | None, str, Level]:
    """What the members say, why they could not be compared, and how bad that is."""
    asked = serving(world, survey)
    if not asked:
        return None, "", "info"
    try:
        return compare(asked), "", "info"
    except WantsUser as err:
        return None, err.message, "warning"
    except RequorumError as err:
        return None, f"{err.message}; {err.hint}" if err.hint else err.message, "danger"


def serving(world: World, survey: Survey) -> list[Asked]:
    """The voters that serve, and how each is asked."""
    return [
        Asked(host=world.connections[member.host], tools=member.tools, config=member.config)
        for member in survey.members
        if serves(member) and isinstance(member.tools, Binaries) and isinstance(member.config, MemberConfig)
    ]


def certificates_of(world: World, survey: Survey, *, etcd: bool = True) -> dict[str, list[Certificate]]:
    """Kubernetes' certificates by their host, with those of ``etcd``."""
    found = {member.host: [*member.certificates] for member in survey.members if etcd}
    if names := [host.name for host in survey.hosts if host.services or host.pods]:
        from requorum.survey.certificates import of_kubernetes  # takes longer to load than all the rest

        for name, own in zip(names, at_once(lambda name: of_kubernetes(world.connections[name]), names), strict=True):
            found.setdefault(name, []).extend(own)
    return found


def _over_time(world: World, survey: Survey, proof: Proof | None) -> Iterator[Finding]:
    """What has happened since earlier checks, and what is coming."""
    used = {row.member: row.db_in_use for row in proof.rows} if proof else {}
    histories = at_once(lambda one: history.of(world.connections[one.host], one, used.get(one.name, 0)), survey.members)
    for member, past in zip(survey.members, histories, strict=True):
        yield from trends.sleep(member.name, past)
        if isinstance(member.config, MemberConfig):
            yield from trends.growth(member.name, past.samples, member.config.quota)
    with contextlib.suppress(RequorumError, OSError):
        for text in shutdown.expiring(certificates_of(world, survey, etcd=False), shutdown.soon(time.time())):
            yield Finding(
                level="warning", subject="cluster", text=f"{text} (kubeadm certs renew all)", name="certificates"
            )
