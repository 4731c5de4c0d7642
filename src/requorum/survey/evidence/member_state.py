"""Tell the members that serve from those that were shown to be down, and from those that were not examined.

Invariant: "down" needs evidence. A failed or missing request is none, so it never counts toward a lost quorum.
"""

from dataclasses import dataclass
from typing import Literal

from requorum.survey.evidence.codes import DOWN_CODES
from requorum.survey.evidence.model import LiveEvidence, MemberEvidence, Survey, Unknown

State = Literal["serving", "down", "not examined"]


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberState:
    """Whether a member serves clients. ``reason`` is the evidence, or why there is none."""

    member: str
    state: State
    reason: str


def members_without_etcd(survey: Survey) -> list[MemberEvidence]:
    """Return the members on whose hosts etcd is not installed. If no host has etcd, it was only not found."""
    if not any(member.known_config for member in survey.members):
        return []
    return [member for member in survey.members if member.absent]


def state_of(member: MemberEvidence) -> MemberState:
    """Return a member's state, whatever its deployment."""
    if member.known_live is None and isinstance(member.db, Unknown) and member.db.code == "denied":
        return state_from(member.name, member.db)  # this user cannot see which process has the files open
    return state_from(member.name, member.live)


def state_from(name: str, live: LiveEvidence | Unknown) -> MemberState:
    """Return the state that a member's status shows, or that follows from the reason why it has none."""
    if isinstance(live, Unknown):
        state: State = "down" if live.code in DOWN_CODES else "not examined"
        return MemberState(member=name, state=state, reason=live.unknown)
    if live.leader:
        return MemberState(member=name, state="serving", reason="etcd reports a leader")
    return MemberState(member=name, state="down", reason="etcd reports that it has no leader")


def is_examined(member: MemberEvidence) -> bool:
    """Return whether a member was shown to be serving or to be down."""
    return state_of(member).state != "not examined"


def may_have_quorum(survey: Survey, *, count_unlisted: bool) -> bool:
    """Return whether the members that were not shown to be down are enough for a quorum.

    With ``count_unlisted``, the voters that have no host in the inventory count too.
    """
    not_down = [member for member in survey.members if state_of(member).state != "down"]
    listed = len(survey.members) + len(survey.powered_off)
    # Each member counts by its own membership: after --force-new-cluster, one member is a quorum.
    for member in not_down or survey.members:
        voters = (
            len(member.known_log.voter_sets[-1].voters) if member.known_log and member.known_log.voter_sets else listed
        )
        unlisted = max(voters - listed, 0) if count_unlisted else 0
        if 2 * (len(not_down) + unlisted) > voters:
            return True
    return False


def describe_not_examined(survey: Survey) -> str:
    """Name the members that were not examined, and give the first one's reason."""
    states = [state_of(member) for member in survey.members if not is_examined(member)]
    if not states:
        return "the voters that are missing from the inventory were not examined"
    if len(states) == 1:
        return f"{states[0].member} was not examined ({states[0].reason})"
    return f"{', '.join(state.member for state in states)} were not examined ({states[0].member}: {states[0].reason})"


def is_manageable(member: MemberEvidence) -> bool:
    """Return whether the survey found the configuration, deployment and paths needed to stop and start the member."""
    return all((member.known_config, member.known_deployment, member.known_place))
