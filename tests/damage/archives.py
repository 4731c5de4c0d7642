"""Recover from WAL archives with holes and abandoned timelines, and check the claims against acknowledged writes.

Each cluster has one real history. A case then damages a copy of its store, and chooses which disks survive.

The archive is shipped through leader changes, and half of the clusters first abandon a timeline by a manual restore
with the same token. The best source is built in a temporary etcd.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from random import Random

from lab.tools import etcds
from requorum.features.backups.archive import layout, upkeep
from requorum.features.backups.stores.directory import DirectoryStore
from requorum.features.rehearsal import cluster, scenarios
from requorum.operations import hosts
from requorum.operations.survey import survey_hosts
from requorum.verdict.decide import decide
from tests.damage.tally import Tally
from tests.features.backups import archiving
from tests.features.backups.archiving import Archived

CASES_PER_CLUSTER = 25
DISKS = ("none", "none", "none", "reverted", "one reverted", "one WAL", "one WAL and one reverted")
FAULTS = ("missing", "flipped", "cut", "swapped", "backup missing", "backup flipped")


@dataclass
class Archives(Tally):
    """The report of the archive campaign. ``undecided`` cases ask the operator, and are judged by their first source."""

    schema: str = "requorum/ArchiveCampaign/v1"
    false_claims: int = 0
    recoverable_writes_lost: int = 0
    errors: int = 0
    undecided: int = 0
    without_source: int = 0
    stated_as_time: int = 0
    traits: Counter[str] = field(default_factory=Counter)
    findings: list[str] = field(default_factory=list)

    @property
    def failed(self):
        return bool(self.findings)

    @property
    def summary(self):
        return f"{self.cases} cases, {self.false_claims} false, {self.recoverable_writes_lost} recoverable writes lost"


@dataclass
class _History:
    """``backups`` maps the ID of each backup of the last timeline to its number of writes."""

    site: Archived
    traits: list
    backups: dict = field(default_factory=dict)
    abandoned: set = field(default_factory=set)
    reverted: int = 0


def run_cluster(seed, number, versions, *, keep):
    """Yield a report for each case of one cluster, or only for the case ``number``."""
    rng, root = Random(seed), Path(tempfile.mkdtemp(prefix=f"requorum-campaign-{seed}-"))
    os.environ["REQUORUM_STATE_DIR"] = str(root / "state")
    version, failed = rng.choice(versions), False
    site = Archived.start(root / "cluster", etcds.directory_for(version), rng.choice([1, 3, 3]))
    try:
        history = _live(site, rng, root)
        for case in [int(number)] if number else range(CASES_PER_CLUSTER):
            report = _run_case(history, f"{seed}.{case}", root)
            report.traits.update([version, *history.traits])
            failed |= report.failed
            for finding in report.findings:
                print(finding, file=sys.stderr, flush=True)
            yield report
    finally:
        site.kill()
        if keep and failed:
            print(f"kept in {root}", file=sys.stderr)
        else:
            shutil.rmtree(root, ignore_errors=True)


def _copy(source, target):
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)


def _live(site, rng, root):
    history = _History(site, [])

    def ship():
        site.write(rng.randrange(1, 12))
        shipped = site.ship().stores[0]
        if shipped.new_timeline and shipped.base not in history.backups:
            history.backups[shipped.base] = len(site.writes)

    ship()
    if rng.random() < 0.5:
        history.traits.append("abandoned timeline")
        site.save_snapshot(root / "restored.db")
        kept = len(site.writes)
        for _ in range(rng.randrange(1, 9)):
            ship()
        site.restore_by_hand(root / "restored.db")
        history.abandoned, history.backups, site.shipped = site.keys() - site.keys(kept), {}, {}
        del site.writes[kept:]
        time.sleep(1.1)  # backup IDs count seconds
        site.write(1)
        history.backups[site.back_up(new_cluster=True).id] = len(site.writes)
        ship()
    reverts_at = rng.randrange(6)
    for step in range(8):
        if step == reverts_at:
            site.kill()
            for member in site.members:
                _copy(member.data_dir, root / f"reverted-{member.name}")
            history.reverted = len(site.writes)
            site.running = cluster.start(site.members, site.etcd_dir)
        elif len(site.members) > 1 and rng.random() < 0.15:
            history.traits.append("replaced entry")
            with site.leader_cut_off():
                pass
        elif len(site.members) > 1 and rng.random() < 0.1:
            scenarios.restart_leader(site.members, site.running, site.etcd_dir)
        elif rng.random() < 0.25:
            site.write(2)
            history.backups[site.back_up().id] = len(site.writes)
        ship()
    site.write(rng.randrange(4))
    site.kill()
    for member in site.members:
        _copy(member.data_dir, root / f"last-{member.name}")
    site.store.rename(root / "store")
    return history


def _damage_store(history, rng, root):
    """Return the faults, how many writes an intact backup and the objects after it hold, and the intact objects."""
    site = history.site
    _copy(root / "store", site.store)
    timeline = max(path.parent for path in site.objects())
    faults = [rng.choice(FAULTS) for _ in range(rng.choice([0, 1, 1, 2, 3]))]
    if rng.random() < 0.3:
        faults.append("merged")
        store = DirectoryStore("store", site.store)
        pieces = layout.spans_of(layout.pieces_in(store.objects()))[-1].pieces
        start = rng.randrange(len(pieces) - 2)
        upkeep.merge(store, pieces[start : start + rng.randrange(2, 5)])
    intact, backups = sorted(timeline.glob("*.wal")), dict(history.backups)
    for fault in faults:
        if fault.startswith("backup") and len(backups) > 1:
            directory = site.store / "prod" / rng.choice(sorted(backups))
            del backups[directory.name]
            shutil.rmtree(directory) if fault == "backup missing" else archiving.flip(next(directory.glob("snapshot*")))
        elif fault in FAULTS[:4]:
            path = intact.pop(rng.randrange(len(intact)))
            if fault == "missing":
                path.unlink()
            elif fault == "flipped":
                archiving.flip(path, rng.random())
            elif fault == "cut":
                os.truncate(path, rng.randrange(path.stat().st_size))
            else:
                path.write_bytes(rng.choice([other for other in site.objects() if other != path]).read_bytes())
    manifests = {name: json.loads((site.store / "prod" / name / "manifest.json").read_text()) for name in backups}
    return (
        faults,
        max(_reach(site, manifests[name]["index"], writes, intact) for name, writes in backups.items()),
        intact,
    )


def _reach(site, index, writes, intact):
    for first, last in map(archiving.range_of, intact):
        if first <= index + 1 <= last:
            index, writes = last, site.shipped[last]
    return writes


def _place_disks(history, disks, rng, root):
    """Return how many writes the disks hold by themselves."""
    members = rng.sample(history.site.members, len(history.site.members))
    for member in members:
        shutil.rmtree(member.data_dir, ignore_errors=True)
    reverted = {"reverted": members, "one reverted": members[:1], "one WAL and one reverted": members[1:2]}.get(
        disks, []
    )
    for member in reverted:
        _copy(root / f"reverted-{member.name}", member.data_dir)
    if disks.startswith("one WAL"):
        _copy(root / f"last-{members[0].name}", members[0].data_dir)
        (members[0].data_dir / "member/snap/db").unlink()
    # A follower may not have received the last write before it was killed.
    return max(history.reverted - 1, 0) if reverted else 0


def _run_case(history, seed, root):
    rng, site, report = Random(seed), history.site, Archives(cases=1)
    faults, recoverable, intact = _damage_store(history, rng, root)
    disks = rng.choice(DISKS)
    if on_disks := _place_disks(history, disks, rng, root):
        index = max(index for index, writes in site.shipped.items() if writes <= history.reverted)
        recoverable = max(recoverable, on_disks, _reach(site, index, 0, intact) if disks == "reverted" else 0)
    report.traits.update([*faults, f"disks: {disks}"])
    label = f"{seed} ({len(site.members)} members, {disks}, {faults}, {history.traits})"
    try:
        with hosts.open_cluster(site.where) as access:
            verdict = decide(survey_hosts(access, in_full=True))
            source = verdict.sources[0] if verdict.sources else None
            kept = archiving.keys_in(site.build(access, source)) if source else set()
    except Exception as err:
        report.errors = 1
        report.findings.append(f"FAILED {label}: {type(err).__name__}: {err}")
        return report
    report.undecided, report.without_source = int(verdict.kind == "undecided"), int(source is None)
    label += f": {verdict.kind}: {verdict.summary} [{source and source.id}]"
    if false := source and _false_claim(history, verdict, source, kept):
        report.false_claims = 1
        report.findings.append(f"FALSE {label}: {false}")
    report.stated_as_time = int(bool(source and source.loss.kept_until))
    if dropped := site.keys(recoverable) - kept:
        report.recoverable_writes_lost = len(dropped)
        report.findings.append(f"LOST {label}: {len(dropped)} writes")
    return report


def _false_claim(history, verdict, source, kept):
    loss, lost = source.loss, [write for write in history.site.writes if write.key not in kept]
    if kept & history.abandoned:
        if max(kept) not in history.abandoned:
            return "the source mixes two timelines"
        if verdict.kind != "undecided":
            return "an abandoned timeline was chosen without a question"
    if loss.kept_until and lost and lost[0].acknowledged < datetime.fromisoformat(loss.kept_until).timestamp():
        return f"{lost[0]} is lost, although it was acknowledged before {loss.kept_until}"
    # Disks that all went back in time cannot show the writes that only a missing or unshipped entry has.
    visible = [write for write in lost if write.key in history.site.keys(_highest_trace(history))]
    if verdict.start and visible:
        return f"a start as is loses {len(visible)} writes"
    if loss.known and not loss.unproven and len(visible) > loss.at_most:
        return f"{len(visible)} writes are lost, but at most {loss.at_most} were claimed"
    return ""


def _highest_trace(history):
    """Return the number of writes of which the name of an object shows that they existed."""
    timeline = max(path.parent for path in history.site.objects())
    return max(history.site.shipped[archiving.range_of(path)[1]] for path in timeline.glob("*.wal"))
