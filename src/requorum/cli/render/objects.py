"""The text output of ``diff``, ``history`` and ``extract``."""

from collections.abc import Iterable, Iterator

from requorum.base.messages.phrases import format_count
from requorum.base.serialization import yaml_writer
from requorum.cli.terminal import console, text
from requorum.etcd.replay.past.versions import INFERRED
from requorum.features.objects.reports import DeletionBurst, Diff, Extraction, ObjectHistory
from requorum.features.objects.times import describe_bounds
from requorum.survey.kubernetes import keys

MAX_VERSIONS, _MAX_DELETIONS = 500, 30


def print_rows(rows: Iterable[str]) -> None:
    """Print sanitized lines, without wrapping them or completing the commands in them."""
    console.print_document("".join(f"{text.printable(row)}\n" for row in rows))


def diff_rows(report: Diff) -> Iterator[str]:
    """Yield each difference, and then the counts by kind."""
    yield f"a: {report.a.name}, revision {report.a.revision}"
    yield f"b: {report.b.name}, revision {report.b.revision}"
    yield ""
    if not report.changes:
        yield "no differences in what could be read" if report.warnings else "no differences"
        return
    for item in sorted(report.changes, key=lambda item: (item.change, item.object.title)):
        yield f"{item.change}  {item.object.title}"
        yield from item.diff.split("\n") if item.diff else ()
    width = max(map(len, ("kind", *report.counts)))
    yield from ("", f"{'kind':{width}}  created  changed  deleted")
    for kind, counts in report.counts.items():
        yield f"{kind:{width}}" + "".join(f"{count:9}" for count in counts.values())


def history_rows(report: ObjectHistory, *, deleted: bool, wide: bool) -> Iterator[str]:
    """Yield the versions or bursts, and then how far back they reach."""
    if deleted:
        shown = [burst for burst in report.bursts if wide or not burst.routine]
        for burst in shown:
            yield from _burst_rows(burst, wide=wide)
        if routine := sum(len(burst.deletions) for burst in report.bursts if burst.routine and not wide):
            yield f"`-o wide` also lists {format_count(routine, 'deletion')} of Events, Leases and expired keys"
        elif not shown:
            yield "no deletions were found"
    else:
        versions = report.versions if wide else report.versions[-MAX_VERSIONS:]
        width = max((len(item.latest) + 2 for item in versions if item.latest), default=0)
        heading = f"{'revision':>12}  {'written by' if width else '':{width}}change   found in    object"
        yield heading if versions else "no versions were found"
        for item in versions:
            revision = f"{'<=' if item.origin == INFERRED else ''}{item.revision}"
            yield f"{revision:>12}  {item.latest:{width}}{item.change}  {item.origin:10}  {item.object.title}"
        yield ""
        if older := report.omitted_versions + len(report.versions) - len(versions):
            yield f"`-o wide` also lists {format_count(older, 'older version')}"
    reach = [] if report.complete_from is None else [f"complete from revision {report.complete_from}"]
    if report.complete_from is None or report.partial_from < report.complete_from:
        reach.append(f"partial from revision {report.partial_from}")
    yield f"{report.source.name} ends at revision {report.source.revision}; its history is {', and '.join(reach)}"
    if report.compact_revision and not report.wal_read:
        yield (
            f"it was compacted at revision {report.compact_revision}, and no WAL was read; "
            "to see further back, name a data dir, a member or `live`"
        )
    if report.undecided_entries:
        count = format_count(report.undecided_entries, "WAL entry", "WAL entries")
        yield f"the effect of {count} is unknown; an older backup, added with `--snapshot`, may show it"


def _burst_rows(burst: DeletionBurst, *, wide: bool) -> Iterator[str]:
    count = format_count(len(burst.deletions), "deletion")
    if burst.exact:
        span = f"revision {burst.last}" if burst.first == burst.last else f"revisions {burst.first} to {burst.last}"
        yield f"{count} at {span}; the revision just before is {burst.before}"
    else:
        yield f"{count} at unknown revisions from {burst.first} to {burst.last}; last seen at revision {burst.before}"
    if burst.earliest or burst.latest:
        yield f"  {describe_bounds(burst.earliest, burst.latest)}"
    yield "  " + ", ".join(format_count(number, kind, keys.plural(kind)) for kind, number in burst.counts.items())
    ordered = sorted(burst.deletions, key=lambda d: (d.object.kind != "Namespace", d.object.kind in ("Event", "Pod")))
    for item in ordered if wide else ordered[:_MAX_DELETIONS]:
        value = " (value is gone)" if item.value_revision is None else " (value may be stale)" if item.stale else ""
        yield f"    {item.object.title}{value}{' (created again)' if item.recreated else ''}"
    if not wide and len(ordered) > _MAX_DELETIONS:
        yield f"    and {len(ordered) - _MAX_DELETIONS} more; `-o wide` lists them all"
    yield ""


def manifest_rows(report: Extraction) -> Iterator[str]:
    """Yield YAML. Hidden Secrets are comments, because ``kubectl replace --force`` would delete the real ones."""
    for secret in report.hidden:
        yield from (f"# {line}" for line in ("---", *yaml_writer.object_lines(secret)))
    for item in report.items:
        yield from ("---", *yaml_writer.object_lines(item))
