"""Compare two sources, list the history of one, or extract its objects."""

import math
from collections.abc import Sequence

from requorum.base.errors import RequorumError, UsageError
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.reasons import with_warnings
from requorum.etcd.replay.past.versions import INFERRED
from requorum.features.objects import bursts, comparison, extraction, reports, times
from requorum.features.objects.catalog import DEFINITIONS, NAMESPACES, Catalog, Warnings, count_kinds
from requorum.features.objects.choosing import Chooser
from requorum.features.objects.commands.opening import Inputs, Opened, Opener, opener
from requorum.features.objects.commands.stored_sources import Reach
from requorum.features.objects.history.model import Version
from requorum.features.objects.selection import Selector, select
from requorum.survey.kubernetes import encryption

__all__ = ["diff", "extract", "history", "moment"]


def diff(
    a: str, b: str, selector: Selector, inputs: Inputs, *, unified: bool = False, show_secrets: bool = False
) -> reports.Diff:
    """List the objects and plain keys that are created, changed and deleted from source ``a`` to source ``b``."""
    keyring, warnings = _keyring(inputs), Warnings()
    with opener(inputs) as sources:
        first, second = sources.open(a, past=False), sources.open(b, past=False)
        old, new = Catalog(first.history, keyring), Catalog(second.history, keyring)
        keys = select(selector, old, new).keys
        changes = tuple(comparison.compare(old, new, keys, warnings, unified=unified, show_secrets=show_secrets))
    counts = {kind: {"created": 0, "changed": 0, "deleted": 0} for kind in count_kinds(item.object for item in changes)}
    for item in changes:
        counts[item.object.kind][item.change] += 1
    report = reports.Diff(a=_describe(first), b=_describe(second), counts=counts, changes=changes)
    return with_warnings(report, (*sources.warnings, *warnings.reasons()))


def history(
    source: str,
    selector: Selector,
    inputs: Inputs,
    *,
    deleted: bool = False,
    since: float | None = None,
    limit: int | None = None,
) -> reports.ObjectHistory:
    """List the surviving versions of the selected keys or, with ``deleted``, their bursts of deletions.

    With ``since``, a Unix time, omit what is known to be older. With ``limit``, list at most that many
    versions, the newest, and count the rest.
    """
    keyring = _keyring(inputs)
    with opener(inputs) as sources:
        opened = sources.open(source, reach=Reach(since=since))
        past, catalog = opened.history, Catalog(opened.history, keyring)
        snapshot, notes = _preserve(sources, opened, catalog)
        keys, clock = select(selector, catalog).keys, sources.clock(opened, catalog, since)
        first = 0 if since is None else clock.first_since(since)
        found = bursts.find(catalog, [item for item in past.deletions() if item.key in keys]) if deleted else []
        changes: list[Version] = []
        omitted = 0
        if not deleted and limit is not None:
            changes, omitted = past.newest_changes(limit, first - 1, keys)
        elif not deleted:
            changes = past.changes(first - 1, keys)
        # Names and versions are read from the files, so the lists must be made before those are closed.
        versions = tuple(_version(catalog, clock, item) for item in changes)
        listed = tuple(_burst(catalog, clock, burst) for burst in found if burst.last >= first)
    if not clock.has_times:
        notes += ("no times are shown, because the data has no Kubernetes timestamps, and no stored backup dates it",)
    report = reports.ObjectHistory(
        source=_describe(opened),
        compact_revision=past.compact_revision,
        complete_from=past.complete_from,
        partial_from=past.partial_from,
        undecided_entries=past.undecided,
        wal_read=opened.has_wal,
        versions=versions,
        bursts=listed,
        notes=notes,
        kept_snapshot=snapshot,
        omitted_versions=omitted,
    )
    return with_warnings(report, sources.warnings)


def extract(
    source: str,
    selector: Selector,
    inputs: Inputs,
    *,
    at: int | None = None,
    deleted: bool = False,
    show_secrets: bool = False,
    at_time: float | None = None,
) -> reports.Extraction:
    """Return the selected objects as they were at revision ``at``, or at the Unix time ``at_time``, ready to apply.

    With ``deleted``, return only those deleted after ``at``, or else those of the newest burst of deletions.
    """
    if selector == Selector() and not deleted:
        raise UsageError("nothing was selected", hint="add KIND/NAME, a key, `-n NAMESPACE`, `--prefix` or `--deleted`")
    keyring, warnings = _keyring(inputs), Warnings()
    with opener(inputs) as sources:
        # What was deleted after a point needs the entries that follow it.
        reach = Reach(since=at_time) if deleted else Reach(time=at_time, revision=at)
        opened = sources.open(source, reach=reach)
        catalog, newest = Catalog(opened.history, keyring), opened.history.revision
        notes = [*_preserve(sources, opened, catalog)[1]]
        if at_time is not None and (deleted or not opened.note or "@" in source):
            moment = sources.clock(opened, catalog, at_time).moment(at_time)
            at, notes = moment.revision, [*notes, moment.note]
        if at and at > newest:
            raise UsageError(f"{opened.label} ends at revision {newest}, before {at}", hint="use a newer source")
        selected = select(selector, catalog)
        if selected.ambiguous:
            keys = abridged(sorted(catalog.identity(key).key for key in selected.ambiguous))
            raise UsageError(f"{selector.target} is ambiguous: {keys}", hint="add `-n NAMESPACE`, or name the key")
        chooser = Chooser(catalog, selected, warnings)
        if deleted:
            versions = chooser.deleted_since(at) if at else chooser.last_deleted()
            versions += chooser.prerequisites(versions)
        else:
            versions = chooser.existing(at or newest)
        result = extraction.documents(
            catalog, versions, warnings, named=selected.named, live=opened.live, show_secrets=show_secrets
        )
        notes += [*chooser.notes, *result.notes]
        names = filter(None, map(catalog.names.__getitem__, selected.keys)) if selected.named else ()
        types = {(name.group, name.resource) for name in names}
    if NAMESPACES in types:
        notes.append("this is only the Namespace; for its contents too, select it with `-n` instead")
    if DEFINITIONS in types:
        notes.append("this is only the CRD; for its custom resources, name their kind instead")
    if deleted and result.items and not opened.live:
        notes.append(f"this source ends at revision {newest}; anything created again since would be overwritten")
    report = reports.Extraction(
        source=_describe(opened),
        items=result.items,
        hidden=result.hidden,
        generated=result.generated,
        notes=tuple(notes),
    )
    return with_warnings(report, (*warnings.reasons(), *sources.warnings))


def moment(candidates: Sequence[str], inputs: Inputs, time: float) -> times.Moment:
    """Return the latest revision that any of some sources dates to a Unix time. Raises RequorumError."""
    best: times.Moment | None = None
    failures: list[RequorumError] = []
    for source in candidates:
        opened = None
        try:
            with opener(inputs) as sources:
                opened = sources.open(source)
                found = sources.clock(opened, Catalog(opened.history, _keyring(inputs)), time).moment(time)
        except RequorumError as err:
            failures.insert(len(failures) if opened else 0, err)  # a source that was read explains more
        else:
            best = found if best is None or found.is_after(best) else best
        if (opened and opened.live) or (best and best.enclosed):  # a stopped member may lag, but these have it all
            break
    if best is None:
        raise failures[-1]
    return best


def _preserve(sources: Opener, opened: Opened, catalog: Catalog) -> tuple[str, tuple[str, ...]]:
    """Keep the evidence before anything else can fail, such as a mistyped name."""
    deletions = opened.history.deletions() if opened.live else []
    wanted = (item for item in deletions if not (item.expired or bursts.is_routine(catalog, item.key)))
    return sources.preserve(opened, wanted)


def _keyring(inputs: Inputs) -> encryption.Keyring | None:
    return encryption.load(inputs.encryption_config) if inputs.encryption_config else None


def _describe(opened: Opened) -> reports.DataSource:
    return reports.DataSource(opened.label, opened.history.revision)


def _version(catalog: Catalog, clock: times.Clock, item: Version) -> reports.ObjectVersion:
    period = clock.period(item.revision) if clock.has_times else times.Period()
    created, changed = item.previous == 0 or item.version == 1, item.previous or item.version
    return reports.ObjectVersion(
        catalog.identity(item.key),
        item.revision,
        "deleted" if item.deleted else "created" if created else "changed" if changed else "written",
        item.origin,
        *times.bounds(period._replace(earliest=-math.inf) if item.origin == INFERRED else period),
    )


def _burst(catalog: Catalog, clock: times.Clock, burst: bursts.Burst) -> reports.DeletionBurst:
    deletions = tuple(
        reports.DeletedObject(
            catalog.identity(item.key),
            item.revision,
            item.last.revision if item.last else None,
            item.stale,
            catalog.exists(item.key),
        )
        for item in burst.deletions
    )
    counts = count_kinds(item.object for item in deletions)
    period = times.Period(clock.period(burst.before + 1).earliest, clock.period(burst.last).latest)
    when = times.bounds(period if clock.has_times else times.Period())
    return reports.DeletionBurst(
        burst.before, burst.first, burst.last, burst.exact, burst.routine, counts, deletions, *when
    )
