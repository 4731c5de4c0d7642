"""The data types for a way back to a revision."""

from dataclasses import dataclass
from typing import Literal

from requorum.survey.evidence.lineage import Lineage
from requorum.verdict.model import Source
from requorum.verdict.recovery.candidates import Candidate, to_source

Users = Literal["current", "db", "snapshot", "revision"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Rewind:
    """How a restore gets to ``revision``.

    - ``reaches``: the revision of the source's db after any replay. The records after ``revision`` are then removed.
    - ``users``: whether etcd's users and roles are the cluster's current ones, those of a member's db that lags
      behind the WAL, the snapshot's, or those at ``revision``.
    - ``index``: the entry of the WAL archive to end with, if a time or ``latest`` chose it. Otherwise 0.
    - ``kept_until``: the time before which that entry includes every acknowledged write, if it is known.
    """

    revision: int
    reaches: int
    users: Users
    index: int = 0
    kept_until: str = ""

    @property
    def cuts(self) -> bool:
        """Whether the db must be cut back, because no replay ends with the write of ``revision``."""
        return self.users != "revision"


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """A candidate whose loss is still to be counted, and the history that its result shares with the cluster."""

    candidate: Candidate
    rewind: Rewind
    lineage: Lineage

    @property
    def source(self) -> Source:
        """The data to restore, without its loss and bump."""
        return to_source(self.candidate)
