"""Arrange and damage copies of recorded moments, and check what requorum recovers from them."""

import os
import shutil
import time
from random import Random

from requorum.etcd.wal import scan, waldir, writing
from requorum.features.rehearsal import damage
from requorum.operations import rebuild, survey
from tests.cli.process import Requorum
from tests.damage import rawdisk
from tests.helpers.wal_rewrite import rewrite_wal


class Scene:
    """The data dirs and backups that an operator passes to requorum."""

    def __init__(self, root, etcd_dir):
        self.root, self.etcd_dir = root, etcd_dir
        self.dirs, self.snapshots = [], []

    def disk(self, moment, member="m1", *, db=True):
        """Add a member's data dir, and return its path."""
        self.dirs.append(self.copy(moment, f"{member}/data", member, db=db))
        return self.dirs[-1]

    def copy(self, moment, path, member="m1", *, db=True):
        """Copy a data dir to a place that requorum must find on its own."""
        data = shutil.copytree(moment.root / member, self.root / path)
        if not db:
            (data / "member/snap/db").unlink()
        return data

    def backup(self, moment, days_old=0):
        """Add a backup, and return its source ID."""
        path = shutil.copy(moment.backup, self.root / f"{moment.root.name}.db")
        os.utime(path, (time.time() - days_old * 86400,) * 2)
        self.snapshots.append(str(path))
        return f"snapshot {path}"

    def assess(self, *, in_full=True):
        return survey.assess(survey.survey_dirs(self.dirs, self.snapshots, in_full=in_full))

    def screen(self):
        """Return the output of a full survey."""
        requorum = Requorum(self.root, in_process=True)
        return requorum("survey", "--verify", *self.dirs, *self.snapshots, code=0).out

    def predicts(self, truth, revision=0):
        """Check that the verdict leads to ``revision`` (by default the last), and that no source understates its loss."""
        verdict = self.assess().verdict
        assert verdict.kind == "rebuild", verdict.summary
        assert verdict.source.revision == (revision or truth.revision), verdict.sources
        for source in verdict.sources:
            check_loss(source, truth, source.revision)
        return verdict

    def rebuilds(self, truth, revision=0, source=""):
        """Check that a rebuild has exactly the acknowledged keys of ``revision``, and return the source that it used."""
        target = self.root / "rebuilt.db"
        report = rebuild.rebuild(self.dirs, target, self.etcd_dir, snapshots=self.snapshots, source=source).report
        assert report.snapshot.revision == (revision or truth.revision), report.source
        latest = {record.key: record for record in rawdisk.read_keys(target) if record.key}
        keys = {key: (last.value, last.revision, last.lease) for key, last in latest.items() if not last.deleted}
        assert keys == truth.states[report.snapshot.revision]
        check_loss(report.source, truth, report.snapshot.revision)
        return report.source


def check_loss(source, truth, revision):
    """Check a source's claim against the acknowledged writes after ``revision``."""
    lost = sum(acknowledged > revision for acknowledged in truth.states)
    assert not source.loss.known or source.loss.at_most >= lost, source
    assert not source.loss.exact or source.loss.at_most == lost, source


def codes(verdict):
    """Return the codes of a verdict's findings."""
    return {finding.code for finding in verdict.findings}


def entry_record(data, index):
    """Return the WAL record of an entry."""
    records = waldir.records_of(str(data / "member/wal"))
    return [record for record in records if record.type == scan.ENTRY and waldir.entry_index(record.data) == index][-1]


def corrupt(data, *indexes):
    """Flip a bit in each of the WAL entries."""
    for record in [entry_record(data, index) for index in indexes]:
        damage.flip_bit(record.path, record.end - len(record.data) // 2 - 8, Random(0))


def purge(data, first):
    """Make the WAL start at entry ``first``, as if etcd had purged a segment. A real purge needs 64 MB of writes."""
    wal_dir = data / "member/wal"
    log = waldir.read_log(str(wal_dir))
    entries = [entry for index, entry in sorted(log.entries.items()) if index >= first]
    rewrite_wal(wal_dir, log, entries, log.hard_state.commit)
    (wal_dir / writing.FIRST_SEGMENT).rename(wal_dir / f"{1:016x}-{first:016x}.wal")
