"""The reports of ``requorum diff``, ``history`` and ``extract``."""

from dataclasses import dataclass
from typing import Any, Literal

from requorum.base.messages.reasons import HasWarnings, Reason
from requorum.base.messages.suggestion import Suggestion
from requorum.features.objects.catalog import Identity
from requorum.features.objects.comparison import Difference
from requorum.features.objects.forks import Divergence

__all__ = ["DataSource", "DeletedObject", "DeletionBurst", "Diff", "Extraction", "ObjectHistory", "ObjectVersion"]


@dataclass(frozen=True, slots=True)
class DataSource:
    """What was read, and its newest revision."""

    name: str
    revision: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Diff(HasWarnings):
    """What changes from ``a`` to ``b``. ``counts`` is keyed by kind, and then by change."""

    schema: str = "requorum/Diff/v1"
    a: DataSource
    b: DataSource
    counts: dict[str, dict[str, int]]
    changes: tuple[Difference, ...]
    warning_reasons: tuple[Reason, ...] = ()


@dataclass(frozen=True, slots=True)
class ObjectVersion:
    """A put or a deletion. ``written`` is a put that may have created the key.

    If ``origin`` is ``inferred``, the key was deleted at or before ``revision``. The revision was written between
    ``earliest`` and ``latest``, each of which is empty if it is unknown.
    """

    object: Identity
    revision: int
    change: Literal["created", "changed", "written", "deleted"]
    origin: str
    earliest: str = ""
    latest: str = ""


@dataclass(frozen=True, slots=True)
class DeletedObject:
    """A deletion. ``value_revision`` is that of the last surviving value, which may be ``stale``, or null."""

    object: Identity
    revision: int
    value_revision: int | None
    stale: bool
    recreated: bool


@dataclass(frozen=True, slots=True)
class DeletionBurst:
    """Deletions from revision ``first`` to ``last``, which began after ``before``.

    Unless ``exact``, their revisions are unknown. A ``routine`` burst has only Events, Leases and expired keys.
    The burst began after ``earliest`` and ended before ``latest``, each of which is empty if it is unknown.
    """

    before: int
    first: int
    last: int
    exact: bool
    routine: bool
    counts: dict[str, int]
    deletions: tuple[DeletedObject, ...]
    earliest: str = ""
    latest: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectHistory(HasWarnings):
    """The surviving ``versions`` or, with ``--deleted``, the ``bursts``, oldest first.

    Nothing is missing from revision ``complete_from`` on. Some changes are known from ``partial_from`` on.
    ``kept_snapshot`` is the file that preserves the deleted values which only the running cluster's db has.
    ``omitted_versions`` counts the older versions that the Python API's ``limit`` left out.
    """

    schema: str = "requorum/ObjectHistory/v1"
    source: DataSource
    compact_revision: int
    complete_from: int | None
    partial_from: int
    undecided_entries: int
    wal_read: bool
    versions: tuple[ObjectVersion, ...]
    bursts: tuple[DeletionBurst, ...]
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()
    kept_snapshot: str = ""
    omitted_versions: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Extraction(HasWarnings):
    """The objects to apply, in order, or else plain keys. ``hidden`` has the Secrets whose values are not shown.

    ``generated`` names the objects that are left out because Kubernetes creates them.
    """

    schema: str = "requorum/Extraction/v1"
    source: DataSource
    items: tuple[dict[str, Any], ...]
    hidden: tuple[dict[str, Any], ...]
    generated: tuple[str, ...]
    notes: tuple[str, ...]
    warning_reasons: tuple[Reason, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Side:
    """The sources of one timeline.

    ``number`` is that of the best one in the verdict's sources, counted from 1. It is 0 if the verdict lists none, as
    for a member that runs as a cluster of its own.
    """

    number: int
    members: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ForkComparison:
    """How two sides differ. ``command`` lists every difference. If a side cannot be read, ``problem`` says why."""

    first: Side
    second: Side
    command: Suggestion
    divergence: Divergence | None = None
    problem: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fork:
    """The comparisons of the best-ranked side with each other side. ``omitted`` numbers the sources left unread."""

    comparisons: tuple[ForkComparison, ...]
    omitted: tuple[int, ...] = ()
