"""Find the stored backup that ``restore [NAME/]latest`` or ``restore [NAME/]ID`` names."""

import difflib
import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from requorum.base.errors import NoSource, Refused, RequorumError, UsageError
from requorum.base.messages import unsigned
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.reasons import Reason, reasons_of
from requorum.base.messages.suggestion import suggest
from requorum.base.serialization.times import format_time
from requorum.features.backups.reading import archive_points, backup_names, stored
from requorum.features.backups.reading.archive_points import Chosen
from requorum.features.backups.reading.backup_names import Named
from requorum.features.backups.reading.stored import StoredBackups
from requorum.features.backups.timelines import ownership
from requorum.operations import recovery_stores
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.plans.choices import Choices
from requorum.plans.restore import UNCHANGED
from requorum.reports.plan import PlanReport
from requorum.survey.datafiles.files import files_of
from requorum.survey.evidence.backup_ids import LATEST, matches
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.evidence.stores import BACKUP_NAME, cluster_in
from requorum.survey.snapshots.disks import Disks

if TYPE_CHECKING:
    from requorum.features.objects.commands.dating import Dated

_WORD = re.compile(r"(\w[\w.-]*/)?([A-Za-z]+)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Choice:
    """The ``NAME/ID`` of the backup to restore, its stores, and what the operator should know about the choice."""

    path: str
    search: StoreSearch
    caveats: tuple[Reason, ...]
    archived: Chosen | None = None
    unused_archive: str = ""


def choose_backup(
    world: ClusterAccess, text: str, choices: Choices, timeline: str = "", purpose: str = ""
) -> Choice | None:
    """Return the backup that ``text`` names, or None if it names a file.

    Raises RequorumError if there is no such backup, and Refused if ``latest`` is ambiguous.
    """
    if os.path.lexists(text):
        return None
    if not (match := BACKUP_NAME.fullmatch(text)):
        if (typo := _WORD.fullmatch(text)) and difflib.get_close_matches(typo[2].lower(), [LATEST], cutoff=0.75):
            command = suggest("restore", f"{typo[1] or ''}{LATEST}")
            hint = Hint("if you meant the newest stored backup, run ", command.with_options("--dry-run"))
            raise UsageError(f"{text}: no such file on this machine", changed=UNCHANGED, hint=hint)
        return None
    search = recovery_stores.search_to_name(world.inventory, world.where.stores)
    search, files = replace(search, name=match[1] or search.name), files_of(world.connections)
    listed = StoredBackups(search, files, refresh=True)
    if match[2] == LATEST:
        disks = Disks.of(surveys.survey_hosts(world, (), choices.powered_off, in_full=False).members)
        listed, latest = _one_cluster(listed, disks, timeline, purpose, text)
        named = backup_names.latest(files, listed, latest.backups)
        named = replace(named, caveats=(*named.caveats, *latest.warnings))
        if not named.path:
            problems = [caveat.text for caveat in (*named.caveats[:3], *unsigned.warnings(listed.history.unsigned))]
            raise _not_found(listed, f"found no usable backup of {search.name}", NoSource, problems)
    else:
        if world.where.stores and not backup_names.by_id(listed, match[2], anywhere=not match[1]):
            # A survey reads these too, and its suggestions repeat --store.
            search = replace(search, stores=recovery_stores.search_for(world.inventory, world.where.stores).stores)
            listed = StoredBackups(search, files, refresh=True)
        named = Named(_by_id(listed, match[2], anywhere=not match[1]))
    archived = archive_points.end_after(listed, named.path) if match[2] == LATEST else None
    search = replace(search, name=cluster_in(named.path))
    unused = "" if archived else _unused_archive(listed, named.path)
    return Choice(path=named.path, search=search, caveats=named.caveats, archived=archived, unused_archive=unused)


def _unused_archive(listed: StoredBackups, path: str) -> str:
    """Describe the archived writes that a restore of the backup alone leaves out, or return an empty string."""
    span = listed.span_after(path)
    if not span or not any(
        stored.path_of(it) == path and it.manifest.revision < span.revision for it in listed.backups
    ):
        return ""
    latest = f", or restore `{LATEST}`" if listed.span_after(stored.path_of(listed.backups[0])) is span else ""
    return (
        f"the WAL archive continues {path} until {format_time(span.until)}, but an ID restores the backup alone; to "
        f"include those writes, add `--at TIME`{latest}"
    )


def choose_at(
    access: ClusterAccess, text: str, choices: Choices, time: float, timeline: str = "", purpose: str = ""
) -> "tuple[tuple[Choice, Dated] | None, str]":
    """Return the stored data for a Unix time, if there is any, and a sentence on what the WAL archive covers.

    ``text`` is the snapshot that the operator named, if any. Raises RequorumError.
    """
    from requorum.features.objects.commands import dating  # slow to import

    match = BACKUP_NAME.fullmatch(text or LATEST)
    if not match or os.path.lexists(text):
        return None, ""
    search = recovery_stores.search_to_name(access.inventory, access.where.stores)
    search, files = replace(search, name=match[1] or search.name), files_of(access.connections)
    files.stores(search.stores).load_around(search.name, time)
    listed = StoredBackups(search, files)
    if not listed.backups:
        return None, ""
    if match[2] == LATEST:
        disks = Disks.of(surveys.survey_hosts(access, (), choices.powered_off, in_full=False).members)
        listed = listed.seen_from(disks)
        backups = listed.owned(disks)
        if text or timeline or (listed.spans and not disks.live):
            listed, latest = _one_cluster(listed, disks, timeline, purpose, text or LATEST, "--at", format_time(time))
            backups = [*latest.backups]
        elif listed.spans:  # a serving cluster goes back on its own branch
            backups = ownership.with_related(listed.history, backups or listed.backups[:1])
        if ownership.of_different_clusters(listed.history.current(backups)):
            return None, ""  # without an archive, that must not stop a restore from the members' own files
    else:
        backups = [backup for backup in listed.backups if matches(backup.id, match[2])]
    coverage = archive_points.coverage(listed)
    if not (dated := dating.in_stores(listed, backups, files, time)):
        return None, coverage
    caveats = (Reason(code="wal-archive-gap", subject=dated.path, text=dated.gap),) if dated.gap else ()
    archived = Chosen(dated.path, dated.index) if dated.index else None
    return (Choice(path=dated.path, search=search, caveats=caveats, archived=archived), dated), coverage


def require_latest_known(text: str, planned: PlanReport, at: str = "") -> None:
    """Raise Refused if a store that could not be listed may have newer data than the backup that requorum chose.

    That applies to ``latest``, and to a time that the other stores do not cover. ``at`` is the value of ``--at``.
    """
    plan, unread = planned.plan, [store for store in planned.survey.stores.failures if not store.listed]
    in_gap = not text and any(reason.code == "wal-archive-gap" for reason in reasons_of(plan))
    source, is_latest = plan.source, text.rpartition("/")[2] == LATEST
    if not (unread and source and source.db_origin == "stored-backup" and (is_latest or in_gap)):
        return
    command = suggest("restore", source.db.partition("/")[2])
    if plan.restore and plan.restore.at and plan.stores:  # an ID would restore the backup alone, without the archive
        selector = plan.restore.selector or (*filter(None, [text]), *(("--at", at) if at else ()))
        command = suggest("restore", *selector)
        for readable in plan.stores.stores:
            if all(readable.url != store.subject for store in unread):
                command = command.with_options("--store", readable.url)
    # Stores at different endpoints can have one URL, so `--store` cannot always leave one out.
    can_select = not plan.stores or {it.url for it in plan.stores.stores} - {it.subject for it in unread}
    way_on = command if can_select else "omit `--yes`, and confirm at the prompt"
    problems = "; ".join(f"cannot read the backup store {store.subject}: {store.text}" for store in unread)
    raise Refused(
        f"a backup that was not read may be newer than {source.db}: {problems}",
        code="store-not-read",
        changed=UNCHANGED,
        hint=Hint("rerun the command once the store can be read, or go on without it: ", way_on),
    )


def _by_id(listed: StoredBackups, name: str, *, anywhere: bool) -> str:
    paths = backup_names.by_id(listed, name, anywhere=anywhere)
    if len(paths) > 1:
        raise UsageError(f"{name} matches {len(paths)} backups ({abridged(paths)})", changed=UNCHANGED, hint="name one")
    if not paths:
        error = _not_found(listed, f"{name}: no such file on this machine, and no such backup", UsageError)
        if name.isdigit():
            error.advice += Hint("; if you meant a revision, run ", suggest("restore", "--at", name, "--dry-run"))
        raise error
    return paths[0]


def _one_cluster(
    listed: StoredBackups, disks: Disks, timeline: str, purpose: str, *selector: str
) -> tuple[StoredBackups, ownership.Choice]:
    """Return the backups that ``latest`` chooses from on these hosts. Raises Refused if the operator must choose."""
    listed = listed.seen_from(disks)
    latest = ownership.choose(listed.whole, disks.identity, timeline)
    options = [f"--{purpose}"] if purpose else []
    latest.require_decided("restore", *selector, *options, changed=UNCHANGED)
    if not timeline and (others := ownership.other_clusters(listed.whole, disks.identity)):
        paths = [*dict.fromkeys(map(stored.path_of, (latest.backups[0], *others)))][:2]
        ways = [suggest("restore", *(listed.restore_args(disks, path) or [path]), *options) for path in paths]
        commands = join_hints((way.when("if that backup is this cluster's") for way in ways), " or ")
        hint = Hint("check with ", suggest("backup", "list"), " which backup is this cluster's, then name it in full: ")
        problem = f"the stores have backups of different clusters named {listed.search.name}"
        raise Refused(problem, code="snapshot-other-cluster", changed=UNCHANGED, hint=hint + commands)
    return listed.limited_to(latest.history), latest


def _not_found(
    listed: StoredBackups, problem: str, error: type[RequorumError], details: Sequence[str] = ()
) -> RequorumError:
    hint = Hint("run ", suggest("backup", "list"), " to see the backups, or add `--store URL` to look elsewhere")
    if not listed.paths and (names := [cluster_in(path) for path in listed.other_names()]):
        if len(names) == 1:
            command = suggest("restore", f"{names[0]}/{LATEST}").when("if this cluster had that name")
        else:
            command = suggest("restore", f"NAME/{LATEST}").with_blank(f"NAME/{LATEST}")
        hint = Hint(f"the stores have backups of {abridged(names)}; if this cluster had such a name, run ", command)
    urls = ", ".join(store.url for store in listed.search.stores or [recovery_stores.default_store()])
    failures = [f"cannot read {store.subject}: {store.text}" for store in listed.failures]
    message = "; ".join([f"{problem} in {urls}", *details, *failures])
    if listed.search.stores and not (listed.paths or details or failures):
        message += "; if it should have backups, check its path, and that its disk is mounted"
    if failures:
        return RequorumError(message, code="store-failed", changed=UNCHANGED, hint=hint)
    return error(message, changed=UNCHANGED, hint=hint)
