"""The errors of a driver that general code treats specially."""

from requorum.base.errors import Refused, RequorumError
from requorum.deployments.config import MemberConfig


class NotPaused(Refused):
    """Only controllers are in the way of a takeover, and the operator can pause them at any time."""

    default_code = "takeover-blocked"


class DataOutOfReach(RequorumError):
    """The member's data cannot be read. Its ``config`` is known, so it can still be queried and backed up."""

    config: MemberConfig
