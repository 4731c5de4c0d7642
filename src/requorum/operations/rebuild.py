"""Copied data dirs in, a proper snapshot out."""

import os
import shutil
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from requorum.errors import Refused, RequorumError, UsageError
from requorum.evidence.model import Survey
from requorum.hosts.connection import LocalConnection
from requorum.operations import plan as plans
from requorum.operations import survey as surveys
from requorum.operations.hosts import find_programs
from requorum.procedures import gates
from requorum.procedures.recover import seen_warning, unproven_warning
from requorum.reasons import Reason, with_warnings
from requorum.reports.rebuild import Rebuild, Rebuilt
from requorum.run.steps.common.resurvey import witnesses
from requorum.shellwords import quote
from requorum.verdict import model
from requorum.verdict.checks import leftovers
from requorum.verdict.model import Source, Verdict
from requorum.workbench import audit, build
from requorum.workbench.audit import Audit
from requorum.workbench.build import Part
from requorum.workbench.recipes import recipe_of


def rebuild(
    dirs: Sequence[Path],
    target: Path,
    etcd_dir: Path | None = None,
    *,
    wal_dirs: Sequence[Path] = (),
    source: str = "",
    snapshots: Sequence[str] = (),
    seen_revision: int = 0,
) -> Rebuilt:
    """Build the best snapshot that some copied data dirs hold: the db, and the log replayed onto it by a real etcd.

    The dirs are only read; ``target`` is a new file; etcd's programs are those of ``etcd_dir``, else of the PATH. ``source``
    names what to build, as the survey calls it. Raises Refused where nothing is to be built, and where what was built does not
    hold what other disks hold, unless it was named.
    """
    target = target.absolute()
    _gate_target(target, (*dirs, *wal_dirs))
    programs = find_programs(etcd_dir, None)
    judged = surveys.judged(
        surveys.survey_dirs(dirs, snapshots, wal_dirs, in_full=True, programs=programs), seen_revision
    )
    survey, verdict = judged.survey, judged.verdict
    _gate_dead(survey)
    _gate_verdict(survey, verdict, named=bool(source))
    chosen = _choose(survey, verdict, source)
    folder = Path(tempfile.mkdtemp(prefix=".requorum-", dir=target.parent))
    try:
        made = build.build(recipe_of(chosen, _parts(chosen, survey)), folder / target.name, folder / "bench", programs)
        audited = _audited(survey, verdict, folder / target.name)
        if audited.differ and not source:
            raise Refused(
                f"{chosen.id} was built, and does not hold what other disks hold: {'; '.join(audited.differ)}",
                code="source-differs",
                changed="nothing was written",
                hint=f"keep every disk; a source that you name yourself is taken in spite of that: --source {quote(chosen.id)}",
            )
        os.replace(folder / target.name, target)
    except OSError as err:
        raise RequorumError(f"{err.filename or target}: {err.strerror}", changed="nothing was written") from err
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    report = with_warnings(
        Rebuild(
            snapshot=replace(made, path=str(target)),
            source=chosen,
            proof=verdict.proof,
            warnings=(),
            audit=audited,
        ),
        _warnings(survey, verdict, chosen, audited, named=bool(source)),
    )
    return Rebuilt(judged=judged, report=report)


def _gate_target(target: Path, read: Sequence[Path]) -> None:
    """Refuse to overwrite anything, and to write into what is only read."""
    plans.gate_new(target)
    real = Path(os.path.realpath(target))
    for folder in read:
        if Path(os.path.realpath(folder)) in real.parents:
            raise UsageError(f"{target} lies inside {folder}, which is only read", hint="write it somewhere else")


def _gate_dead(survey: Survey) -> None:
    for member in survey.members:
        if member.known_process and member.known_process.running:
            raise Refused(
                f"{member.data_dir}: a live process holds it (pid {', '.join(map(str, member.known_process.pids))})",
                code="member-running",
                hint="copy the data dir after etcd is stopped, or take a snapshot: etcdctl snapshot save",
            )


def _gate_verdict(survey: Survey, verdict: Verdict, *, named: bool) -> None:
    if verdict.rebuild_refusal:
        raise Refused(verdict.rebuild_refusal, code=verdict.rebuild_refusal_code, hint=verdict.rebuild_hint)
    why, hint = leftovers.v2_refusal(survey)
    if why and not named:
        raise Refused(why, code="v2-keys", hint=hint)


def _audited(survey: Survey, verdict: Verdict, built: Path) -> Audit:
    """Compare what was built with every db that counts."""
    names = witnesses(verdict)
    others = [
        audit.Db(name=member.name, host=LocalConnection(), path=member.readable_db.path)
        for member in survey.members
        if member.name in names and member.readable_db
    ]
    return audit.audit(audit.Db(name="source", host=LocalConnection(), path=str(built)), others)


def _warnings(survey: Survey, verdict: Verdict, source: Source, audited: Audit, *, named: bool) -> tuple[Reason, ...]:
    """What makes it end with exit 3: as a recovery from this source would."""
    out = list(gates.chosen_against(verdict, source)) if named else []
    why = source.loss.unproven
    if not source.loss.known and not why:
        why = source.loss.why[0] if source.loss.why else "the loss cannot be known"
    out += unproven_warning(why)
    if source.revision < survey.seen_revision:
        out.append(seen_warning(survey.seen_revision, source.revision))
    if keys := leftovers.v2_keys(survey):
        out.append(Reason(code="v2-keys-dropped", text=f"not in it: {keys}"))
    return (*out, *(Reason(code="source-differs", text=f"not in it: {difference}") for difference in audited.differ))


def _parts(source: Source, survey: Survey) -> tuple[Part, ...]:
    wal_dirs = {member.name: member.wal_dir for member in survey.members}
    return tuple(
        Part(wal_dir=piece.wal_dir or wal_dirs[piece.member], first=piece.first, last=piece.last)
        for piece in source.pieces
    )


def _choose(survey: Survey, verdict: Verdict, source_id: str) -> Source:
    """The source that is built; what the disks leave undecided is decided by naming it."""
    if verdict.kind == model.UNDECIDED and not source_id:
        raise Refused(verdict.summary, code="undecided", hint=gates.how_to_decide(verdict))
    return gates.choose(survey, verdict, source_id)
