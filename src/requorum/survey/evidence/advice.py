"""The advice for a surveyed member. The verdict and the plans get it here, because they see no deployment's code."""

from requorum.deployments.advice import Advice
from requorum.deployments.values import traits_of
from requorum.survey.evidence.model import MemberEvidence, Survey


def advice_for(member: MemberEvidence, survey: Survey | None = None) -> Advice:
    """Return a member's advice. The ``survey`` is needed if its deployment may be unknown."""
    traits = traits_of(member.known_deployment)
    target = survey.address_of(member.host).workload if survey else traits.target
    if target is None:
        return Advice()
    from requorum.deployments.workload import advice

    return advice.for_target(target, traits.scaled_down_to)
