"""Choose the versions to extract, and report each selected object that is skipped."""

from collections.abc import Collection, Iterable

from requorum.base.errors import UsageError
from requorum.base.messages.warning_codes import WarningCode
from requorum.etcd.spans import covers
from requorum.features.objects import bursts, for_apply
from requorum.features.objects.catalog import DEFINITIONS, NAMESPACES, Catalog, Warnings
from requorum.features.objects.history.model import Deletion, Version
from requorum.features.objects.selection import OLDER, Selected
from requorum.survey.kubernetes.keys import is_heartbeat

_GONE = "left out: the value does not survive; add an older backup with `--snapshot`"
_STALE = "this is the last version that survives, but there may have been a later one"
_USUALLY_GENERATED = ("Pod", "ReplicaSet", "ControllerRevision", "EndpointSlice", "Event")


class Chooser:
    """The choice of versions for one selection. ``notes`` says what was chosen."""

    def __init__(self, catalog: Catalog, selected: Selected, warnings: Warnings) -> None:
        self._catalog, self._history, self._selected, self._warnings = catalog, catalog.history, selected, warnings
        self._has_objects = any(catalog.names[key] for key in selected.keys)
        changed = sorted(selected.keys & self._history.versions.keys())
        self._deletions = [item for key in changed for item in self._history.deletions_of(key)]
        self.notes: list[str] = []

    def existing(self, revision: int) -> list[Version]:
        """Return the versions at a revision. Raises UsageError if there are none."""
        if versions := self._at(revision, self._selected.keys):
            return versions
        puts = [put.revision for key in self._selected.keys if (put := self._catalog.newest_put(key))]
        hints = ["add `--deleted` for what was deleted"] if self._deletions else []
        if len(self._selected.keys) > 1 and (found := bursts.find(self._catalog, self._deletions)):
            better, state = found[-1].before, "the state before the last deletions"
        else:
            better, state = max(puts, default=revision), "the newest version"
        hints += [f"use `--at {better}` for {state}"] if better != revision else []
        complete = self._history.is_complete_at(revision)
        hints += [] if complete else ["add an older backup with `--snapshot`"]
        verb = "exists at" if complete else "survives from"
        raise UsageError(f"nothing that matches {verb} revision {revision}", hint=", or ".join(hints))

    def deleted_since(self, revision: int) -> list[Version]:
        """Return the versions at a revision of the keys that were deleted after it."""
        later = [deletion for deletion in self._deletions if deletion.revision > revision]
        self._check_deletions(later, revision + 1)
        gone = self._still_gone(later)
        versions = self._at(revision, gone)
        for key in sorted(gone.keys() - {version.key for version in versions}):
            if gone[key].last and self._matters(gone[key]):
                self._warn("other-deletions", f"left out: only versions after revision {revision} survive", key)
        return versions

    def last_deleted(self) -> list[Version]:
        """Return what the newest burst deleted, passing over bursts of generated objects."""
        found = bursts.find(self._catalog, self._deletions)
        notable = [burst for burst in found if not burst.routine and any(map(self._matters, burst.deletions))]
        if not found:
            raise self._nothing_deleted(self._history.partial_from)
        burst = (found if self._selected.named else notable or found)[-1]
        chosen = self._without_earlier(burst.deletions)
        self._check_deletions(chosen, burst.last if self._selected.named else burst.before)
        if burst.exact and not self._selected.named:
            self.notes.append(f"using the deletions from revision {chosen[0].revision} to {burst.last}")
        taken = {deletion.key for deletion in chosen}
        others = {
            deletion.key: other.before
            for other in notable
            for deletion in other.deletions
            if deletion.key not in taken and not self._catalog.exists(deletion.key) and self._matters(deletion)
        }
        before = max(others.values(), default=0)
        for key in reversed(others):
            text = f"left out: deleted separately; extract by name, or go back one more burst with `--at {before}`"
            self._warn("other-deletions", text, key)
        for deletion in self._deletions:
            key = deletion.key
            is_recent = deletion.revision > burst.before and not self._catalog.exists(key)
            is_plain = not self._catalog.names[key] and not is_heartbeat(key)
            if is_recent and is_plain and key not in taken and key not in others:
                self._warn("other-deletions", "left out: expired or deleted separately; extract by key", key)
        return [*filter(None, map(self._value_before, self._still_gone(chosen).values()))]

    def prerequisites(self, versions: Collection[Version]) -> list[Version]:
        """Return the deleted Namespaces and CRDs without which ``versions`` cannot be applied."""
        namespaces, definitions = self._catalog.of_type(NAMESPACES), self._catalog.of_type(DEFINITIONS)
        needed = set()
        for name in filter(None, (self._catalog.names[version.key] for version in versions)):
            needed |= {namespaces.get(name.namespace), definitions.get(f"{name.resource}.{name.group}")}
        keys = sorted(filter(None, needed - {version.key for version in versions}))
        self._check_terminating(keys)
        gone = ([*self._history.deletions_of(key)][-1] for key in keys if not self._catalog.exists(key))
        return [*filter(None, map(self._value_before, gone))]

    def _warn(self, code: WarningCode, text: str, key: bytes) -> None:
        identity = self._catalog.identity(key)
        if self._selected.named or (identity.group, identity.kind) != ("", "Event"):  # it would be left out anyway
            self._warnings.add(code, text, identity.title)

    def _at(self, revision: int, keys: Collection[bytes]) -> list[Version]:
        state = self._history.state_at(revision, keys)
        if before := self._history.skipped_after(revision):
            text = (
                f"a restore may have discarded revision {revision}, so nothing after revision {before} is shown; for the "
                "discarded writes, use a backup from before the restore, or the old data that it set aside, as the source"
            )
            self._warnings.add("history-incomplete", text)
        if not state.complete and not self._selected.named:
            nearest = " and ".join(map(str, self._history.nearest_complete(revision))) or "none"
            text = f"revision {revision} is only partly known, so objects may be missing (nearest complete: {nearest})"
            self._warnings.add("history-incomplete", text)
        for key in state.missing:
            self._warn("object-unreadable", _GONE, key)
        for key in state.stale:
            self._warn("object-uncertain", f"may have been changed or deleted before revision {revision}", key)
        return [version for key in sorted(keys) if (version := state.versions.get(key) or state.stale.get(key))]

    def _nothing_deleted(self, first: int) -> UsageError:
        hint = f"omit `--deleted` for an object that this source still has; {OLDER}"
        if earlier := [burst for burst in bursts.find(self._catalog, self._deletions) if burst.last < first]:
            hint = f"`--at` takes a revision before the deletion: omit it, or use `--at {earlier[-1].before}`"
        return UsageError(f"found no matching deletion from revision {first} on", hint=hint)

    def _check_deletions(self, deletions: list[Deletion], first: int) -> None:
        if not deletions:
            raise self._nothing_deleted(first)
        self._check_terminating(sorted(self._selected.keys))
        if not self._selected.named and not covers(self._history.known, max(first, 2), self._history.revision):
            text = f"not every write from revision {first} on is known, so more may have been deleted"
            self._warnings.add("history-incomplete", text)

    def _check_terminating(self, keys: Iterable[bytes]) -> None:
        end = self._history.revision + 1
        for key in keys:
            if self._catalog.exists(key) and bursts.marked_at(self._catalog, key, end) < end:
                self._warn("object-exists", "left out: still being deleted; extract again once that has finished", key)

    def _still_gone(self, deletions: Iterable[Deletion]) -> dict[bytes, Deletion]:
        gone = {}
        for deletion in deletions:
            if not self._catalog.exists(deletion.key):
                gone[deletion.key] = deletion
            elif self._selected.named or not self._catalog.names[deletion.key] or self._matters(deletion):
                text = "left out: created again since; for the old version, use `--at REVISION` without `--deleted`"
                self._warn("object-exists", text, deletion.key)
        return gone

    def _matters(self, deletion: Deletion) -> bool:
        """Return whether a deletion removed something that would be extracted."""
        if not (name := self._catalog.names[deletion.key]):
            return not self._has_objects
        obj = self._catalog.document(deletion.last) if deletion.last and name.kind != "Event" else None
        return bool(for_apply.prepare([obj]).objects) if obj else name.kind not in _USUALLY_GENERATED

    def _without_earlier(self, deletions: Collection[Deletion]) -> list[Deletion]:
        """Drop what was gone before a namespace's deletion began. In a quiet cluster, one burst can span days."""
        ends, last = {item.key: item.revision for item in deletions}, max(item.revision for item in deletions)
        began = {}
        for name, key in self._catalog.of_type(NAMESPACES).items():
            end = ends.get(key, last + 1)  # it may still be terminating
            if (marked := bursts.marked_at(self._catalog, key, end)) < end:
                began[name] = marked
        return [item for item in deletions if item.revision >= began.get(self._catalog.identity(item.key).namespace, 0)]

    def _value_before(self, deletion: Deletion) -> Version | None:
        """Return an object as it was when its deletion began, before finalizers took it apart."""
        if not deletion.last:
            self._warn("object-unreadable", _GONE, deletion.key)
            return None
        if not deletion.exact:
            self._warn("object-uncertain", "deleted at an unknown revision, possibly long ago", deletion.key)
        if deletion.stale:
            self._warn("object-uncertain", _STALE, deletion.key)
        marked = bursts.marked_at(self._catalog, deletion.key, deletion.revision)
        versions = self._history.versions_of(deletion.key)
        return next((item for item in versions if item.revision == marked < deletion.revision), deletion.last)
