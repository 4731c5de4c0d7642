"""What the operator can choose for ``requorum backup setup``."""

from dataclasses import dataclass, field
from pathlib import Path

from requorum.features.backups.commands.schedule.plan import ScheduleOptions

__all__ = ["SetupOptions"]


@dataclass(frozen=True, slots=True, kw_only=True)
class SetupOptions:
    """The options of ``requorum backup setup``. They add to the inventory's settings, and turn none of them off.

    - ``name``: the cluster's directory in the stores; empty for the inventory's
    - ``every``: the seconds between backups; 0 for the inventory's, or else the default
    - ``save_kit``: where to write the kit; None for the state directory
    - ``passphrase``: the passphrase of a new kit, if it is to have one
    - ``schedule``: None installs no schedule
    """

    stores: tuple[str, ...] = ()
    name: str = ""
    every: float = 0.0
    archive: bool = False
    include_secrets: bool = False
    save_kit: Path | None = None
    passphrase: str = field(default="", repr=False)
    schedule: ScheduleOptions | None = field(default_factory=ScheduleOptions)
