"""Check a verdict on damaged disks against the acknowledged writes, without starting etcd.

The verdict predicts the revision that the recovered cluster reaches. Acknowledged writes above it are lost. Those up to it
must still be somewhere on the disks, which a plain search for their values shows.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from random import Random

from requorum.features.rehearsal import wreck
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.load import PUT
from tests.damage import cases
from tests.damage.cases import CaseResult, Killed


def run_case(killed: Killed, wanted: Mapping[str, Sequence[str]], rng: Random, work: Path) -> CaseResult:
    """Damage a copy of the disks, survey it, and check the verdict. The copy is kept only if something is wrong."""
    members = cases.copy_cluster(killed, work / "disks")
    cases.apply_damage(members, wanted, rng)
    before = wreck.fingerprint(work)
    survey, verdict = cases.survey_and_decide(members, None)
    wrong = [] if wreck.fingerprint(work) == before else ["the survey changed the disks"]
    source = verdict.source if verdict.kind == "rebuild" else None
    chosen = verdict.start or source
    lost = None
    if chosen is not None:
        lost = tuple(write for write in killed.operations if write.acknowledged and write.revision > chosen.revision)
        wrong += _revision_errors(killed, members, chosen.revision)
    wrong += cases.verdict_errors(killed, wanted, verdict, source, lost)
    if lost and source is not None and source.loss.proven_none:
        wrong.append(f"{len(lost)} writes are lost, although the verdict claims a proven loss of zero")
    if not wrong:
        cases.clean_up(work)
    return CaseResult(survey, verdict, source, len(lost or ()), tuple(wrong))


def _revision_errors(killed: Killed, members: Sequence[Member], revision: int) -> list[str]:
    """Return the reasons why the disks cannot yield ``revision``."""
    acknowledged = sorted(
        (write for write in killed.operations if write.acknowledged), key=lambda write: write.revision
    )
    unanswered = sum(operation.revision == 0 for operation in killed.operations)
    if revision > acknowledged[-1].revision + unanswered:
        return [f"revision {revision} is predicted, but the clients sent too few writes to reach it"]
    newest = {write.key: write for write in acknowledged if write.revision <= revision}
    files = [path.read_bytes() for member in members for path in sorted(member.data_dir.glob("member/*/*"))]
    return [
        f"revision {revision} is predicted, but no file holds {write.key} of revision {write.revision}"
        for write in newest.values()
        if write.kind == PUT and not any(write.value.encode() in content for content in files)
    ]
