"""The report of ``requorum member join``."""

from dataclasses import dataclass

from requorum.base.messages.reasons import HasWarnings, Reason
from requorum.runs.verify.prove import Proof

__all__ = ["Join"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Join(HasWarnings):
    """The report of ``requorum member join``.

    - ``node``, ``address``: the host's name in Kubernetes, and the address that it advertises
    - ``via``: the control plane host that issues the token
    - ``actions``: what the command does, in order
    - ``set_aside``: the directories on the host into which its old files were moved
    - ``proof``: the comparison of all members afterward, or None for a dry run
    """

    schema: str = "requorum/Join/v1"
    cluster: str
    host: str
    node: str
    address: str
    via: str
    actions: tuple[str, ...]
    set_aside: tuple[str, ...] = ()
    proof: Proof | None = None
    warning_reasons: tuple[Reason, ...] = ()
