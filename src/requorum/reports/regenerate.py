"""The report of ``requorum regenerate``."""

from dataclasses import dataclass

from requorum.base.messages.reasons import HasWarnings, Reason

__all__ = ["RegeneratedFile", "Regeneration"]


@dataclass(frozen=True, slots=True, kw_only=True)
class RegeneratedFile:
    """A damaged file. ``origin`` says where its new content comes from, and ``kept`` is the path of the old file."""

    host: str
    path: str
    origin: str
    kept: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Regeneration(HasWarnings):
    """The report of ``requorum regenerate``. There is a warning for each damaged file that was left as it is.

    ``stopped`` has the hosts on which kubelet is stopped, so that a recovery can check etcd's data and start it.
    """

    schema: str = "requorum/Regeneration/v1"
    cluster: str
    dry_run: bool
    files: tuple[RegeneratedFile, ...] = ()
    stopped: tuple[str, ...] = ()
    warning_reasons: tuple[Reason, ...] = ()
