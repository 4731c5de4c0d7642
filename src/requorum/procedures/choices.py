"""What the operator adds to a survey or a plan."""

from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True, kw_only=True)
class Choices:
    """The evidence and the decisions that only an operator can give. They match the options of ``requorum recover``."""

    source: str = ""
    powered_off: tuple[str, ...] = ()
    without: tuple[str, ...] = ()
    snapshots: tuple[str, ...] = ()
    seen_revision: int = 0

    @property
    def args(self) -> tuple[str, ...]:
        """The command-line options that make these choices, each followed by its value."""
        options = {
            "--source": (self.source,),
            "--powered-off": self.powered_off,
            "--without": self.without,
            "--snapshot": self.snapshots,
            "--seen-revision": (str(self.seen_revision or ""),),
        }
        return tuple(word for flag, values in options.items() for value in values if value for word in (flag, value))

    @property
    def for_survey(self) -> "Choices":
        """The choices without the decisions that only a plan takes."""
        return replace(self, source="", without=())


NO_CHOICES = Choices()
