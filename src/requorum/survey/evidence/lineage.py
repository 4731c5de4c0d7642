"""The data type for the history that a snapshot shares with a cluster."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Lineage:
    """The result of comparing a snapshot's records with a member's.

    - ``shared``: the last revision that both are known to share, or 0 if they could not be compared.
    - ``diverged``: whether they are known to differ after that revision.
    - ``unbroken``: whether it is known that no revision bump followed it.
    """

    shared: int = 0
    diverged: bool = False
    unbroken: bool = False
