"""Run the cases of a salvage campaign, and add up their results."""

import functools
import hashlib
import pickle
import shutil
import sys
import tempfile
import traceback
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from lab.tools import etcds
from requorum.features.salvage.combine import combine
from requorum.features.salvage.model import NothingToSalvage
from tests.damage import rawdisk
from tests.damage.tally import Tally
from tests.features.salvage.campaign import contents, scenes, stores, tools
from tests.features.salvage.campaign.judge import Judgment, is_base_doubted

CASES_PER_STORE = 50
COMPARED_PER_STORE = 3


@dataclass
class Salvages(Tally):
    """The report of a salvage campaign. docs/development/campaigns.md explains the fields."""

    schema: str = "requorum/SalvageCampaign/v1"
    failed_cases: int = 0
    outcomes: Counter[str] = field(default_factory=Counter)
    accepted: int = 0
    locked_out: int = 0
    records: Counter[str] = field(default_factory=Counter)
    excused_records: Counter[str] = field(default_factory=Counter)
    surgery: Counter[str] = field(default_factory=Counter)
    surgery_worked: Counter[str] = field(default_factory=Counter)
    versions: Counter[str] = field(default_factory=Counter)
    traits: Counter[str] = field(default_factory=Counter)
    damage: Counter[str] = field(default_factory=Counter)
    pages: Counter[str] = field(default_factory=Counter)
    inputs: Counter[str] = field(default_factory=Counter)
    failures_by_kind: Counter[str] = field(default_factory=Counter)
    failures: list[dict[str, str]] = field(default_factory=list)
    undetectable: list[dict[str, str]] = field(default_factory=list)

    @property
    def failed(self) -> bool:
        return bool(self.failures) or not self.cases

    @property
    def summary(self) -> str:
        return f"{self.cases} cases, {self.failed_cases} failed, {len(self.undetectable)} with undetectable damage"


class Trial:
    """The cases of one store."""

    def __init__(self, store: stores.Store, *, comparisons: int = 0) -> None:
        self.store, self.comparisons = store, comparisons
        self._rejections: dict[bytes, str] = {}

    def run(self, seed: str, work: Path) -> Salvages:
        """Run one case in the new directory ``work``."""
        scene = draw_scene(self.store, seed, work / "inputs")
        report = Salvages(cases=1, versions=Counter([self.store.version]), traits=Counter(self.store.traits))
        report.damage.update([fault.split(": ")[0] for fault in scene.damage] or ["none"])
        report.pages.update(fault.split(": ")[1] for fault in scene.damage)
        report.inputs.update(set(scene.company) or ["alone"])
        modes = ["with tail"] * scene.with_tail + ["any base"] * scene.any_base
        report.inputs.update(modes)
        case = {"seed": seed, "case": "; ".join([scene.db.name, *scene.damage, *scene.company, *modes])}
        before = _fingerprint(work / "inputs")
        try:
            failures = self._salvage(scene, work, report, case)
        except Exception:
            failures = {"error": [traceback.format_exc(-2)]}
        if _fingerprint(work / "inputs") != before:
            failures["input changed"] = [str(work / "inputs")]
        report.failed_cases = int(bool(failures))
        report.failures_by_kind.update(failures.keys())
        report.failures = [
            {**case, "kind": kind, "why": f"{len(found)}: {', '.join(found[:3])}"} for kind, found in failures.items()
        ]
        return report

    def _salvage(self, scene: scenes.Scene, work: Path, report: Salvages, case: dict[str, str]) -> dict[str, list[str]]:
        output, truth = work / "salvaged.db", contents.buckets(scene.original)["key"]
        report.records["original"] = len(truth)
        salvage = functools.partial(
            combine,
            [scene.db, *scene.others],
            scene.wals,
            output,
            primary=None if scene.any_base else scene.db,
            with_tail=scene.with_tail,
            compact_gaps=scene.with_tail,
        )
        try:
            combined = salvage()
        except NothingToSalvage as err:
            report.outcomes["nothing to salvage"] = 1
            raw = scene.db.read_bytes()
            return {"needless refusal": [str(err)]} if any(key + truth[key] in raw for key in truth) else {}
        (work / "report.txt").write_text(f"{scene}\n{combined}\n")
        result = combined.result
        report.inputs["another base"] += combined.base != scene.db
        if scene.based_on(combined.base).original == self.store.abandoned:
            report.outcomes["abandoned base"] = 1
            # Both timelines continue the backup that was restored.
            excused = scene.original == self.store.backups[0] or is_base_doubted(scene, combined)
            return {} if excused else {"abandoned base": [str(combined.base)]}
        judgment = Judgment(self.store, scene, output, combined)
        report.outcomes["lossless" if result.lossless else "lossy"] = 1
        report.records["recovered"] = recovered = len(judgment.result["key"].items() & truth.items())
        report.excused_records = judgment.excused
        if judgment.undetectable:
            claim = "called lossless" if result.lossless else "called lossy"
            report.undetectable.append({**case, "why": ", ".join([*judgment.undetectable, claim])})
        digest = hashlib.sha256(output.read_bytes()).digest()
        if digest not in self._rejections:
            self._rejections[digest] = tools.rejection(output, etcds.directory_for(self.store.version), work / "etcd")
        reason = self._rejections[digest]
        if tools.LOGIN_FAILED in reason and not result.auth.exact:
            report.locked_out = 1
            salvage(disable_auth=True)
            reason = tools.rejection(output, etcds.directory_for(self.store.version), work / "etcd-without-auth")
        if reason:
            judgment.failures["rejected"].append(reason)
        report.accepted = int(not reason)
        if self.comparisons and not scene.company:
            self.comparisons -= 1
            repaired = tools.surgery(scene, work / "surgery")
            report.surgery.update(cases=1, original=len(truth), salvage=recovered, bbolt=repaired)
            report.surgery.update(salvage_ahead=int(recovered > repaired), bbolt_ahead=int(repaired > recovered))
            report.surgery.update(bbolt_failed=int(not repaired))
            if repaired:
                report.surgery_worked.update(cases=1, original=len(truth), salvage=recovered, bbolt=repaired)
        return judgment.failures


def draw_scene(store: stores.Store, seed: str, inputs: Path) -> scenes.Scene:
    scene = scenes.draw(store, Random(seed), inputs, undamaged=Random(f"undamaged {seed}").random() < 0.1)
    scene.with_tail = Random(f"tail {seed}").random() < 0.5
    scene.any_base = bool(scene.others) and Random(f"base {seed}").random() < 0.5
    return scene


def _fingerprint(directory: Path) -> dict[Path, tuple]:
    return {
        path: (path.stat().st_size, path.stat().st_ctime_ns, rawdisk.read_trimmed(path))
        for path in rawdisk.files_under(directory)
    }


def run_store(seed: int, only: str, versions: Sequence[str], *, keep: bool) -> Iterator[Salvages]:
    """Create a store and yield the report of each of its cases, or of case ``only``."""
    root, kept = Path(tempfile.mkdtemp(prefix=f"requorum-salvage-{seed}-")), False
    try:
        try:
            store = stores.draw(seed, root / "store", versions)
        except Exception as err:  # a setup failure is not a finding
            print(f"could not create store {seed}: {type(err).__name__}: {err}", file=sys.stderr)
            yield Salvages(missed=CASES_PER_STORE)
            return
        (root / "store.pickle").write_bytes(pickle.dumps(store))  # to rerun a kept case on the same bytes
        trial = Trial(store, comparisons=COMPARED_PER_STORE)
        for number in [only] if only else range(CASES_PER_STORE):
            work = root / f"case-{number}"
            report = trial.run(f"{seed}.{number}", work)
            for failure in report.failures:
                print("FAILED {seed} {case}\n      {kind}: {why}".format(**failure), file=sys.stderr)
            if keep and (report.failed or only):
                kept = True
                print(f"      kept in {work}", file=sys.stderr)
            else:
                shutil.rmtree(work)
            yield report
    finally:
        if not kept:
            shutil.rmtree(root, ignore_errors=True)
