"""Find out whether the members of a run, and those that it left out, serve more than one cluster."""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from urllib.parse import urlsplit

from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.phrases import join_names
from requorum.deployments.config import MemberConfig
from requorum.hosts.parallel import parallel_map
from requorum.plans.model import PlanMember
from requorum.runs.support.context import Context
from requorum.survey.evidence.model import known
from requorum.survey.member import status

HINT = "run `requorum check` to see which data to keep"


def served_by(context: Context) -> dict[str, int]:
    """Return the cluster ID of each member that has a leader, by name. It is 0 for a left-out member that is silent.

    The plan has no login for a member that it left out, so a serving member asks that one at its own client port.
    """
    members = [member for member in context.plan.members if member.host not in context.journal.absent]
    ids = parallel_map(lambda member: _ask(context, member, member.config.endpoint), members)
    served = {member.name: number for member, number in zip(members, ids, strict=True) if number}
    if asking := next((member for member in members if member.name in served), None):
        planned = {member.config.name for member in context.plan.members}
        endpoints = [*_sibling_endpoints(asking, context.plan.powered_off), *_peer_endpoints(asking.config)]
        outsiders = {name: url for name, url in endpoints if name not in planned}
        answers = {name: _ask(context, asking, url) for name, url in outsiders.items()}
        served |= {name: number for name, number in answers.items() if number is not None}
    return served


def _sibling_endpoints(member: PlanMember, names: Sequence[str]) -> list[tuple[str, str]]:
    """Guess the URLs of pods, which differ only in their names. A script may hide their ``initial-cluster``."""
    own, endpoint = f"://{member.host}.", member.config.endpoint
    can_guess = member.deployment.traits.url_has_host_name and own in endpoint
    return [(name, endpoint.replace(own, f"://{name}.")) for name in names if can_guess]


def _peer_endpoints(config: MemberConfig) -> Iterator[tuple[str, str]]:
    own = urlsplit(config.endpoint)
    for name, _, url in (entry.partition("=") for entry in config.initial_cluster.split(",")):
        with contextlib.suppress(ValueError):
            if peer := urlsplit(url).netloc.rpartition(":")[0]:
                yield name, f"{own.scheme}://{peer}:{own.port}"


def _ask(context: Context, member: PlanMember, endpoint: str) -> int | None:
    """Return the ID of the cluster that serves at an endpoint, as seen from a member's host.

    Return None if nothing listens there or it has no leader, and 0 if that cannot be found out.
    """
    host, config = context.host(member), replace(member.config, endpoint=endpoint)
    with contextlib.suppress(RequorumError, OSError):
        if not status.is_listening(host, endpoint):
            return None
        if answer := known(status.query(host, config, context.binaries_of(member))):
            return answer.cluster_id if answer.leader else None
    return 0


def describe(served: Mapping[str, int]) -> str:
    """Say who serves which cluster, or return an empty string if there is at most one. An ID of 0 is unknown."""
    ids = dict.fromkeys(filter(None, served.values()))
    groups = [f"{number:x} on {join_names(name for name in served if served[name] == number)}" for number in ids]
    return f"different clusters are serving: {'; '.join(groups)}" if len(groups) > 1 else ""


def require_one(served: Mapping[str, int], changed: str) -> None:
    """Raise Refused if several clusters serve. Nobody has decided yet which data is the cluster's."""
    if text := describe(served):
        raise Refused(text, code="two-clusters", changed=changed, hint=HINT)
