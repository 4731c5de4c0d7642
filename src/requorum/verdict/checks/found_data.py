"""Offer the data that was found outside the containers' volumes. Nothing shows that it is this cluster's."""

from dataclasses import dataclass

from requorum.base.messages.phrases import join_names
from requorum.base.shell import shellwords
from requorum.survey.evidence.leftovers import LeftoverDir
from requorum.survey.evidence.model import Survey


@dataclass(frozen=True, slots=True, kw_only=True)
class Offer:
    """The data dirs of one cluster: where they are, their values for ``--snapshot``, and their highest db revision."""

    places: str
    snapshots: tuple[str, ...]
    revision: int

    @property
    def command(self) -> str:
        """The command that recovers from this data."""
        return shellwords.requorum("recover", *(word for it in self.snapshots for word in ("--snapshot", it)))


def data_dirs(survey: Survey) -> list[tuple[str, LeftoverDir]]:
    """Return each data dir once, with a host that can read it. The members on one machine all find the same ones."""
    found: dict[object, tuple[str, LeftoverDir]] = {}
    for member in survey.members:
        if not member.known_around:
            continue
        for directory in member.known_around.folders:
            if directory.origin:
                found.setdefault(_identity(directory), (member.host, directory))
    return [*found.values()]


def _identity(directory: LeftoverDir) -> object:
    return directory.origin, directory.cluster_id, directory.member_id, directory.last_index, directory.revision


def offer_with(survey: Survey, directory: LeftoverDir) -> Offer:
    """Return the offer of a data dir and those of its peers, because any of them may have the last writes.

    Two data dirs of one member are alternatives: unrelated projects with etcd's defaults have the same IDs.
    """
    group = [(host, other) for host, other in data_dirs(survey) if other.cluster_id == directory.cluster_id]
    if not directory.cluster_id or len({other.member_id for _, other in group}) < len(group):
        group = [(host, other) for host, other in group if _identity(other) == _identity(directory)]
    return Offer(
        places=join_names(other.origin for _, other in group),
        snapshots=tuple(f"{host}:{other.path}" for host, other in group),
        revision=max(other.revision for _, other in group),
    )


def offers(survey: Survey) -> list[Offer]:
    """Return every offer. Those with a member's own peer URL come first, because other projects leave volumes too."""
    own = {url for member in survey.members if member.known_config for url in member.known_config.peer_urls}
    directories = sorted((directory for _, directory in data_dirs(survey)), key=lambda it: own.isdisjoint(it.urls))
    return [*dict.fromkeys(offer_with(survey, directory) for directory in directories)]
