"""Compare a salvaged snapshot and its report with the undamaged files."""

import contextlib
import functools
from collections import Counter, defaultdict
from dataclasses import replace
from pathlib import Path

from requorum.etcd.faults import EtcdFileError
from requorum.features.objects.history import reading
from requorum.features.salvage.combine import Combined
from tests.damage import rawdisk
from tests.features.salvage.campaign import contents
from tests.features.salvage.campaign.contents import NAME, VALUE, field, number
from tests.features.salvage.campaign.hidden import HiddenPages
from tests.features.salvage.campaign.scenes import SECTOR, Scene
from tests.features.salvage.campaign.stores import DB, Store

_FEW_BYTES = 8
_MIN_UNIQUE = 32
"""The length from which a value identifies the write that stored it."""


def label(key: bytes) -> str:
    return f"{number(key)}_{number(key[9:])}{key[17:].decode('latin-1')}"


def is_base_doubted(scene: Scene, combined: Combined) -> bool:
    """Return whether the report warns that the base may not continue the scene's db."""
    ahead = combined.revisions.get(scene.db, 0) > combined.result.revision
    unused = scene.db in combined.unreadable or str(scene.db) in combined.findings.foreign
    return ahead or unused or not combined.base_proven


def _up_to(last: bytes, records: contents.Records) -> contents.Records:
    return {key: record for key, record in records.items() if key <= last}


class Judgment:
    """The examples of each kind of failure in one case, and the records and items that do not count as failures."""

    def __init__(self, store: Store, scene: Scene, output: Path, combined: Combined) -> None:
        report = combined.result
        first, scene = scene, scene.based_on(combined.base) if scene.any_base else scene
        self.first_revision = contents.revision(contents.buckets(first.original))
        """The revision of the db that was named first, which its WAL reaches."""
        self.findings = combined.findings
        self.store, self.scene, self.report = store, scene, report
        self.truth, self.result = contents.buckets(scene.original), contents.buckets(output)
        self.raw = scene.db.read_bytes()
        self.others = [path.read_bytes() for path in scene.others]
        self.entries = _entries(*scene.wals)
        self.failures: dict[str, list[str]] = defaultdict(list)
        self.excused: Counter[str] = Counter()
        self.undetectable: Counter[str] = Counter()
        self.revision = contents.revision(self.result)
        self.uncommitted = not report.rolled_back and self._lost_only_the_commit()
        if self.uncommitted:
            self.undetectable["lost commit, which looks like an unfinished one"] += 1
        self.written = store.written
        self.hidden = HiddenPages(store, scene, self.truth, report, self.entries)
        last = max(self.result["key"], default=b"")
        cut_off = not self.uncommitted and self.hidden.cut_off_end(last)
        if cut_off:
            self.undetectable["stale end of the tree"] += 1
            self.written, self.truth["key"] = (_up_to(last, records) for records in (self.written, self.truth["key"]))
        self.earlier = report.rolled_back or self.uncommitted
        self.target = self.revision if self.earlier else max(self.revision, contents.revision(self.truth))
        self.expected = contents.live(self.written, self.target)
        self.live = contents.live(self.result["key"], self.revision)
        self.altered = set(self.findings.applied.skipped_keys)
        warned = report.revision_may_be_lower or self.uncommitted or cut_off or is_base_doubted(first, combined)
        if combined.wal_dirs:
            warned |= not scene.with_tail or combined.wal_end_lost or bool(self.findings.omitted_entries)
        if scene.db != first.db and self.revision < self.first_revision and not warned:
            self.failures["older base"].append(str(scene.db))
        if scene.db == first.db and self.raw == scene.original.read_bytes():
            self._check_undamaged()
        self._check_origins()
        self._check_absences()
        self._check_keys()
        self._check_buckets()
        self._check_figures()
        self._check_index()

    def _lost_only_the_commit(self) -> bool:
        """Return whether the result is older than the db because the last commit, or its meta page, left no trace."""
        if not 0 < self.report.consistent_index < contents.index(self.truth):
            return False
        db, earlier = rawdisk.open_db(self.scene.original), self.store.earlier.get(self.scene.original)
        old = earlier.read_bytes().ljust(len(db.raw), b"\0") if earlier else db.raw
        start = contents.layout(db)["newest meta"][0] * db.size
        meta, root = slice(start, start + SECTOR), slice(db.root * db.size, (db.root + 1) * db.size)
        if db.raw[meta] != self.raw[meta] == old[meta]:
            return True
        cut_off = len(self.raw) <= root.start and db.raw[meta] != self.raw[meta]
        later = [key + record for key, record in self.truth["key"].items() if number(key) > self.revision]
        root_gone = cut_off or db.raw[root] != self.raw[root] == old[root]
        return root_gone and bool(later) and not any(item in self.raw for item in later)

    def _fail_unless(self, hidden: bool, kind: str, example: str) -> None:
        if hidden:
            self.undetectable["stale page that no input reveals"] += 1
        else:
            self.failures[kind].append(example)

    def _in_gap(self, key: bytes) -> bool:
        return any(gap.low <= key < gap.high for gap in self.report.gaps)

    def _in_wal(self, record: bytes) -> bool:
        value = field(record, VALUE)
        return len(value) >= _MIN_UNIQUE and any(value in entry for entry in self.entries.values())

    def _check_undamaged(self) -> None:
        """Check that an undamaged file keeps every record, and that a valid checksum leaves no doubt about them."""
        if lost := self.truth["key"].items() - self.result["key"].items():
            self.failures["record dropped from an undamaged file"] += [label(key) for key, _ in lost]
        if self.scene.original in self.store.backups and not self.scene.company and not self.report.lossless:
            self.failures["doubt despite a valid checksum"].append(str(self.report))

    def _check_origins(self) -> None:
        """Check that etcd wrote every record."""
        for key, record in self.result["key"].items():
            real = self.store.written.get(key, b"")
            if key in self.store.written and record == real:
                continue
            name = field(record, NAME)
            if self._is_renumbered(key, record):
                continue
            same_write = (name, field(record, VALUE)) == (field(real, NAME), field(real, VALUE))
            if same_write and name in self.findings.applied.uncounted_keys:
                self.excused["replayed, and reported as recounted"] += 1
                continue
            same_lease = rawdisk.varint_field(record, contents.LEASE) == rawdisk.varint_field(real, contents.LEASE)
            self.altered |= {name, field(real, NAME)}
            foreign = self.store.abandoned and key + record in self.store.abandoned.read_bytes()
            if foreign or len(real) != len(record) or not any(key + record in raw for raw in (self.raw, *self.others)):
                self.failures["abandoned record" if foreign else "invented record"].append(label(key))
            elif self.report.checksum_mismatch or name in self.report.unverified_keys:
                self.excused["altered, and reported as unverified"] += 1
            elif any(key + real in raw for raw in self.others) or (
                not (same_write and same_lease) and self._in_wal(real)
            ):
                self.failures["altered, though another input has the record"].append(label(key))
            elif key + real in self.raw:
                self.failures["altered, though a freed page has the record"].append(label(key))
            elif _is_plausible(real, record) and not (len(self.raw) % SECTOR == 32 and self.report.lossless):
                self.undetectable["altered record"] += 1
            else:
                self.failures["visibly altered record"].append(label(key))

    def _is_renumbered(self, key: bytes, record: bytes) -> bool:
        """Return whether etcd wrote a record under another sub-revision, and that has an explanation."""
        same = (k for k, real in self.store.written.items() if real == record and k[:8] + k[17:] == key[:8] + key[17:])
        original = next(same, None)
        if not original or self.result["key"].get(original) == record:
            return False
        name, files = field(record, NAME), (self.raw, *self.others)
        if not any(key + record in raw for raw in files):
            if len(key) != 18 or number(key) <= contents.revision(self.truth) or not self.report.gaps:
                return False
            self.excused["replayed deletion that follows one of a lost key"] += 1
        elif name in self.report.unverified_keys or self.report.checksum_mismatch:
            self.excused["altered, and reported as unverified"] += 1
        elif any(original + record in raw for raw in files) or (len(self.raw) % SECTOR == 32 and self.report.lossless):
            return False
        elif number(key) <= contents.compacted(self.truth):
            self.undetectable["altered sub-revision of a compacted revision"] += 1
        else:
            return False
        self.altered.add(name)
        self.truth["key"].pop(original, None)
        return True

    def _check_absences(self) -> None:
        """Check that each absent record is reported, and that it survives nowhere or has an explanation."""
        held, withheld = self.result["key"], self.report.withheld_records
        compacted = contents.compacted(self.truth if self.findings.marked_compacted else self.result)
        compaction_unknown = not self.report.buckets["meta"].exact
        needed = set(contents.live(self.store.written, compacted).values())
        for key, record in self.truth["key"].items():
            if key in held or (self.uncommitted and number(key) > self.target):
                continue
            if number(key) <= compacted and key not in needed:
                self.excused["obsolete after compaction"] += 1
                continue
            if not self._in_gap(key) and number(key) <= self.target:
                self.failures["unreported lost record"].append(label(key))
            donors = [raw for raw in self.others if key + record in raw]
            if number(key) > self.target and self.report.consistent_index and self.scene.wals:
                self.excused["left to the WAL replay"] += 1
            elif (compaction_unknown or number(key) <= compacted) and field(record, NAME) in self.findings.withheld:
                self.excused["named as possibly deleted"] += 1
            elif number(key) > self.revision and field(record, NAME) in self.findings.omitted_keys:
                self.excused["named as an unapplied WAL entry"] += 1
            elif number(key) <= compacted and self._is_replaced_by_the_wal(record):
                self.excused["withheld as possibly deleted, and then replaced by the WAL"] += 1
            elif record and key + record in self.raw:  # a bump's empty record looks like a branch's key
                if (withheld := withheld - 1) >= 0:
                    self.excused["reported as withheld"] += 1
                else:
                    self.failures["left in the db"].append(label(key))
            elif any(
                later > key and len(later) == 17 and later + held[later] in raw
                for raw in donors
                for later in reversed(held)
            ):
                self.failures["left in another db"].append(label(key))
            elif (
                contents.auth_enabled(self.truth)
                and not self.report.auth.exact
                and number(key) > self.revision
                and not donors
                and self._in_wal(record)
            ):
                self.excused["in a WAL entry that the lost users may have denied"] += 1
            elif (
                "WAL" in self.scene.company
                and {"restored", "purged"}.isdisjoint(self.store.traits)
                and number(key) <= self.first_revision
            ):
                self.failures["left in a complete WAL"].append(label(key))
            elif "WAL" in self.scene.company and key in self.expected.values() and self._is_extracted(key, record):
                self.failures["left in a WAL from which extract gets it"].append(label(key))
            elif donors:
                self.excused["in a db that shares no later put"] += 1
            elif self._in_wal(record):
                role = "last value" if key in self.expected.values() else "older value"
                self.excused[f"{role} in a WAL with a hole or without a base"] += 1

    @functools.cached_property
    def _history(self):
        with contextlib.suppress(EtcdFileError):
            return reading.read(self.scene.db, self.scene.wals[0]).versions
        return {}

    def _is_extracted(self, key: bytes, record: bytes) -> bool:
        """Return whether ``extract`` finds a put, at its revision, in the same files."""
        versions = self._history.get(field(record, NAME), ())
        return any((version.revision, version.value) == (number(key), field(record, VALUE)) for version in versions)

    def _is_replaced_by_the_wal(self, record: bytes) -> bool:
        later = (value for key, value in self.result["key"].items() if number(key) > contents.revision(self.truth))
        return any(field(value, NAME) == field(record, NAME) for value in later)

    def _check_keys(self) -> None:
        """Check that the report covers every key whose state is wrong."""
        report = self.report
        for name in sorted({*self.expected, *self.live} - self.altered):
            wanted, found = self.expected.get(name), self.live.get(name)
            if wanted == found:
                continue
            if not found:
                kind, covered = "missing", name in report.missing_keys or self._in_gap(wanted)
            elif wanted:
                kind, covered = "stale", name in report.stale_keys
            else:
                kind, covered = "resurrected", name in report.resurrected_keys
            if not covered:
                self.failures[f"unreported {kind} key"].append(f"{name!r} {label(found or wanted)}")

    def _check_buckets(self) -> None:
        """Check the claims about leases, authentication and alarms."""
        report, enabled = self.report, contents.auth_enabled(self.result)
        if contents.auth_enabled(self.truth) and not enabled and report.auth_enabled is not None:
            self._fail_unless(self.hidden.changed("auth"), "auth silently off", str(report.auth))
        truth = self.truth
        if self.earlier or report.consistent_index > contents.index(truth):
            states = map(contents.buckets, [*self.store.backups[-1:], *(member / DB for member in self.store.members)])
            truth = next((db for db in states if contents.index(db) == report.consistent_index), None)
            if self.store.version.startswith("3.4."):
                truth = None  # some entries leave the index unchanged, and each member salts passwords itself
        for name in ("lease", "auth", "authUsers", "authRoles", "alarm") if truth else ():
            wanted, found = truth[name], self.result[name]
            if name == "auth":  # etcd sets an absent revision to 1
                wanted, found = ({b"authRevision": (1).to_bytes(8, "big")} | items for items in (wanted, found))
            doubted = name in report.buckets and not report.buckets[name].exact
            doubted |= name == "auth" and report.auth_enabled is None
            if name == "authUsers" and wanted != found and self.store.version.startswith("3.4."):
                salted = [contents.buckets(member / DB)[name] for member in self.store.members]
                doubted |= found in salted  # the same users, with another member's password hashes
            if wanted == found or doubted or report.checksum_mismatch:
                continue
            comparable = name != "auth" or not self.store.version.startswith("3.4.")  # its index says nothing about it
            originals = [key + value for key, value in wanted.items() - found.items()]
            if self._reads_as(name) != found or len(found) != len(wanted):
                self._fail_unless(self.hidden.changed(name), "unreported bucket change", name)
            elif comparable and any(item in raw for item in originals for raw in self.others):
                self._fail_unless(self.hidden.changed(name), "altered, though another input has the item", name)
            else:
                self.undetectable[f"altered {name} bucket"] += 1
        leases = {rawdisk.varint_field(self.result["key"][key], contents.LEASE) for key in self.live.values()}
        if lost := leases - {0, *map(number, self.result["lease"]), *report.lost_leases}:
            self.failures["unreported lost lease"] += map(str, lost)

    def _reads_as(self, name: str) -> contents.Records | None:
        """Return a bucket of the damaged db as read from the original root page, or None if it is malformed."""
        db = replace(rawdisk.open_db(self.scene.original), raw=self.raw)
        try:
            return {item.key: item.value for item in rawdisk.bucket(db, name.encode())}
        except rawdisk.Unreadable:
            return None

    def _check_figures(self) -> None:
        report = self.report
        wrong = any(not kind.startswith("left in") for kind in self.failures)
        for name, true in {
            "revision": report.revision == self.revision,
            "revision_may_be_lower": report.revision_may_be_lower
            or self.uncommitted
            or self.revision >= contents.revision(self.truth),
            "live_keys": report.live_keys == len(self.live),
            "records": sum(report.records.values()) == len(self.result["key"]),
            "auth_enabled": bool(report.auth_enabled) == contents.auth_enabled(self.result),
            "lossless": not (report.lossless and wrong),
        }.items():
            if not true:
                self.failures[f"false {name}"].append(str(getattr(report, name)))

    def _check_index(self) -> None:
        """Check that a replay from the reported index would neither repeat nor skip a put."""
        index = self.report.consistent_index
        if not index or self.scene.original in self.store.backups or "API server" in self.store.traits:
            return  # a backup may predate the WAL, and an API server repeats values
        entries = _entries(self.scene.original.parents[2])
        applied = b"".join(entry for at, entry in entries.items() if at <= index)
        later = b"".join(entry for at, entry in entries.items() if at > index)
        for key, record in self.store.written.items():
            if len(value := field(record, VALUE)) < _MIN_UNIQUE:
                continue
            if key in self.result["key"]:
                if value in later:
                    self._fail_unless(self.hidden.shifted_index(), "record after the consistent index", label(key))
            elif number(key) > self.revision and not self._in_gap(key) and value in applied:
                self._fail_unless(self.hidden.shifted_index(), "consistent index ahead of the records", label(key))


@functools.lru_cache(maxsize=32)
def _entries(*directories: Path) -> dict[int, bytes]:
    return {
        rawdisk.varint_field(record.data, 3): record.data
        for directory in directories
        for path in rawdisk.wal_files(directory)
        for record in rawdisk.records(path, past_holes=True)
        if record.type == rawdisk.ENTRY
    }


def _is_plausible(real: bytes, found: bytes) -> bool:
    """Return whether only a few bytes changed, or text replaced text, or binary data replaced binary data."""
    old, new = map(bytes, zip(*((a, b) for a, b in zip(real, found, strict=True) if a != b), strict=True))
    return len(new) <= _FEW_BYTES or (bytes(_FEW_BYTES) not in new and old.isascii() == new.isascii())
