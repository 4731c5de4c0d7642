"""What the operator chose. The choices travel as one value, so a new one needs no new parameter on the way.

:class:`Choices` has the names as they were typed. :class:`Exclusions` has them as a plan needs them, after a survey.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Choices:
    """The evidence and the decisions that only an operator can give. They match the options of ``requorum recover``."""

    source: str = ""
    powered_off: tuple[str, ...] = ()
    without: tuple[str, ...] = ()
    snapshots: tuple[str, ...] = ()
    seen_revision: int = 0
    renew_certificates: bool = False
    change_address: tuple[str, ...] = ()
    drop_leased_keys: bool = False
    repair_files: bool = False

    @property
    def has_repairs(self) -> bool:
        """Whether a recovery is to repair the hosts first."""
        return bool(self.renew_certificates or self.change_address or self.repair_files)

    @property
    def args(self) -> tuple[str, ...]:
        """The command-line options that make these choices, with their values."""
        options = {
            "--source": (self.source,),
            "--powered-off": self.powered_off,
            "--without": self.without,
            "--snapshot": self.snapshots,
            "--seen-revision": (str(self.seen_revision or ""),),
            "--change-address": self.change_address,
        }
        words = (word for flag, values in options.items() for value in values if value for word in (flag, value))
        flags = {
            "--renew-certificates": self.renew_certificates,
            "--repair-files": self.repair_files,
            "--drop-leased-keys": self.drop_leased_keys,
        }
        return (*words, *(flag for flag, given in flags.items() if given))

    @property
    def for_survey(self) -> "Choices":
        """The choices without the decisions that only a plan takes."""
        return Choices(powered_off=self.powered_off, snapshots=self.snapshots, seen_revision=self.seen_revision)


NO_CHOICES = Choices()


@dataclass(frozen=True, slots=True, kw_only=True)
class Exclusions:
    """The hosts and members that a plan leaves alone, under the names that the survey and the verdict use.

    - ``powered_off``: every name of each host or member that is known to be off. A voter that is listed here no longer
      refuses a recovery, although it cannot be fenced.
    - ``without``: the members that the run must not touch. Their disks still count as evidence.
    """

    powered_off: tuple[str, ...] = ()
    without: tuple[str, ...] = ()


NO_EXCLUSIONS = Exclusions()
