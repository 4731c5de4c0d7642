"""Build a restorable etcd snapshot from copies of data dirs."""

import contextlib
import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import Refused, RequorumError, UsageError
from requorum.base.messages.reasons import Reason, add_warnings, with_warnings
from requorum.base.runtime import private_dirs
from requorum.base.shell.shellwords import quote
from requorum.base.user_input import output_files
from requorum.deployments.distributions import detect
from requorum.etcd.mvcc import dbfile
from requorum.hosts.connection import LocalConnection
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.location import Location
from requorum.operations import survey as surveys
from requorum.operations.hosts import HostSelection, find_binaries
from requorum.operations.support import rebuild_for
from requorum.operations.support.inputs import exists, open_inputs
from requorum.plans import gates
from requorum.plans.recover import seen_revision_warning, unproven_warning
from requorum.reports.rebuild import Rebuild, RebuildResult
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.steps.common.resurvey import reference_members
from requorum.runs.workbench import audit, build
from requorum.runs.workbench.audit import Audit
from requorum.runs.workbench.build import WalPart
from requorum.runs.workbench.recipes import recipe_of
from requorum.survey.compare import merge
from requorum.survey.datafiles.files import DataFiles, is_in_use
from requorum.survey.evidence.model import SnapshotEvidence, Survey
from requorum.verdict import codes, model
from requorum.verdict.checks import leftovers
from requorum.verdict.decide import decide
from requorum.verdict.explain import salvage
from requorum.verdict.model import Source, Verdict

__all__ = ["rebuild"]


def rebuild(
    dirs: Sequence[Path],
    target: Path,
    etcd_dir: Path | None = None,
    *,
    wal_dirs: Sequence[Path] = (),
    source: str = "",
    snapshots: Sequence[str] = (),
    seen_revision: int = 0,
    distribution: str = "",
    distribution_dir: str = "",
    identities: Sequence[Path] = (),
    where: HostSelection | None = None,
) -> RebuildResult:
    """Build the most complete snapshot possible from copied data dirs, using a temporary etcd to replay the WAL.

    - ``dirs``, ``wal_dirs``: the data dirs (or a distribution's directories) and any separate WAL directories, which
      are only read
    - ``target``: the snapshot file to create
    - ``etcd_dir``: the directory of the etcd binaries, or None to search PATH
    - ``source``: the ID of the recovery source, as listed by the survey; empty to follow the verdict
    - ``snapshots``: extra snapshot files to consider as recovery sources
    - ``seen_revision``: a revision that the cluster is known to have served, or 0
    - ``distribution``: ``k3s``, ``rke2``, ``k0s``, ``talos`` or ``openshift``, to write ``target`` in that distribution's
      backup format with the revision bump built in
    - ``distribution_dir``: the distribution's top directory on the servers, if it was moved
    - ``identities``: the age identity files that decrypt the snapshots
    - ``where``: the stores to search, and the hosts for any ``HOST:/PATH``

    Raises UsageError if ``target`` exists or is inside an input, and NoSource if no data is usable. Raises Refused if a
    safety check fails, for example if the result lacks data from other disks and ``source`` was not given.
    """
    target = target.absolute()
    if not dirs and not snapshots and not (where and where.stores):
        raise UsageError("no data dir or snapshot was specified", hint="run `requorum rebuild DIR... -o FILE`")
    _check_target(target, (*dirs, *wal_dirs))
    request = rebuild_for.check_request(distribution, distribution_dir, dirs, target)
    binaries = find_binaries(
        etcd_dir, where.inventory() if where and where.given and where.typed and not etcd_dir else None
    )
    contents = detect.expand_copy([path for path in dirs if exists(str(path))])
    if contents.fallback:
        backups = (file for file in (*contents.paths, *contents.backups) if not file.is_dir())
        others = [path for path in dirs if not exists(str(path))]
        dirs = (
            *contents.fallback,
            *(file for file in backups if set(contents.fallback).isdisjoint(file.parents)),
            *others,
        )
    with open_inputs(where, identities) as named:
        survey = surveys.survey_named(named, dirs, snapshots, wal_dirs, in_full=True, programs=binaries, source=source)
        assessment = surveys.assess(survey, seen_revision)
        if contents.fallback:
            assessment = replace(assessment, verdict=_decide_on_set_aside(assessment.survey, contents.fallback))
        return named.shown(_build(named.files, assessment, source, target, binaries, request))


def _build(
    files: DataFiles,
    assessment: SurveyAndVerdict,
    source: str,
    target: Path,
    binaries: Binaries,
    request: rebuild_for.Request | None,
) -> RebuildResult:
    survey, verdict = assessment.survey, assessment.verdict
    _require_stopped(files, survey)
    _require_rebuildable(survey, verdict, explicit_source=bool(source))
    chosen = _choose_source(survey, verdict, surveys.resolve_source(survey, source))
    if request:
        rebuild_for.require_same_version(survey, chosen, binaries)
    cleanup = contextlib.ExitStack()
    try:
        directory = cleanup.enter_context(private_dirs.create(".requorum-", target.parent))
        recipe = recipe_of(chosen, _wal_parts(files, chosen, survey, directory))
        if chosen.salvage:
            recipe = replace(recipe, db=files.salvaged(chosen.salvage.sha256), lacks_records=bool(chosen.salvage.gaps))
        elif chosen.from_snapshot:
            recipe = replace(recipe, db=str(files.local_path(files.host(chosen.host), chosen.db)))
            recipe = replace(recipe, lacks_records=dbfile.read_facts(recipe.db).lacks_records)
        unchecked = replace(recipe, revision=None) if recipe.parts else recipe  # etcd's replay outranks a prediction
        built = build.build(unchecked, directory / "snapshot.db", directory / "bench", binaries)
        mismatch = build.describe_mismatch(recipe, built.revision)
        audit_result = _audit_snapshot(survey, verdict, Path(built.path))
        if audit_result.differ and not source:
            raise Refused(
                f"the snapshot built from {chosen.id} does not match the data on other disks: "
                f"{'; '.join(audit_result.differ)}",
                code="source-differs",
                changed="nothing was written",
                hint=f"do not wipe any member's disk; to build this snapshot anyway, add `--source {quote(chosen.id)}`",
            )
        if request:
            built, restore = rebuild_for.write(request, built, chosen, survey, binaries)
        else:
            os.replace(built.path, target)
            built, restore = replace(built, path=str(target)), None
    except OSError as err:
        raise RequorumError(f"{err.filename or target}: {err.strerror}", changed="nothing was written") from err
    finally:
        cleanup.close()
    report = with_warnings(
        Rebuild(
            snapshot=built,
            source=chosen,
            proof=verdict.proof,
            warnings=(),
            audit=audit_result,
            restore=restore,
        ),
        _warnings(survey, verdict, chosen, audit_result, explicit_source=bool(source)),
    )
    if mismatch:
        text = f"{mismatch}; the snapshot has etcd's result, so the stated loss may be wrong; keep the input files"
        report = add_warnings(report, Reason(code="prediction-wrong", text=text))
    return RebuildResult(judged=assessment, report=report)


def _decide_on_set_aside(survey: Survey, old_dirs: Sequence[Path]) -> Verdict:
    """Return the verdict on data dirs that a distribution set aside, because the cluster may have run since."""
    text = f"only set-aside data remains ({', '.join(map(str, old_dirs))}), so any later writes are unknown"
    verdict = decide(survey, only_set_aside=codes.Reason("only-set-aside-data", text))
    if verdict.kind in (model.START_AS_IS, model.REBUILD):
        verdict = replace(
            verdict,
            kind=model.REBUILD,
            summary=text,
            start=None,
            rule="J",
            rule_code="rebuild",
            refusal_hint=verdict.advice,
        )
    return replace(verdict, proof=(text,), basis=None, refusal_hint=verdict.advice)


def _check_target(target: Path, inputs: Sequence[Path]) -> None:
    """Raise UsageError if ``target`` already exists or is inside one of the input directories."""
    output_files.require_new_file(target)
    real = Path(os.path.realpath(target))
    for directory in inputs:
        if Path(os.path.realpath(directory)) in real.parents:
            raise UsageError(
                f"{target} is inside the input directory {directory}, which must not be modified",
                hint="choose a path outside the input directories",
            )


def _require_stopped(files: DataFiles, survey: Survey) -> None:
    """Raise Refused if a process may be writing to a data dir or a db that the operator named."""
    for member in survey.members:
        if member.known_process and member.known_process.running:
            raise Refused(
                f"{member.data_dir} is in use by a running process (pid "
                f"{', '.join(map(str, member.known_process.pids))})",
                code="member-running",
                hint="stop etcd before copying the data dir, or run `etcdctl snapshot save` to take a snapshot",
            )
    for snapshot in survey.snapshots:
        if not snapshot.found and _is_live_db(files, snapshot):
            raise Refused(
                f"{Location(snapshot.host, snapshot.path)} is in use by a running process",
                code="member-running",
                changed="nothing was written",
                hint="if etcd still serves, run `etcdctl snapshot save` and pass that file; otherwise stop etcd first",
            )


def _is_live_db(files: DataFiles, snapshot: SnapshotEvidence) -> bool:
    """Return whether a file that was given as a snapshot is the db of a data dir in use."""
    db = snapshot.readable_db
    if db is None or snapshot.data_origin == "stored-backup":
        return False
    host = files.host(snapshot.host)
    path = Path(db.path)
    names = {path, path.resolve()} if host.local else {path}
    return any(name.match("snap/db") and is_in_use(host, str(name.parent)) for name in names)


def _require_rebuildable(survey: Survey, verdict: Verdict, *, explicit_source: bool) -> None:
    if verdict.rebuild_refusal:
        raise Refused(verdict.rebuild_refusal, code=verdict.rebuild_refusal_code, hint=verdict.rebuild_hint)
    reason, hint = leftovers.v2_refusal(survey)
    if reason and not explicit_source:
        raise Refused(reason, code="v2-keys", hint=hint)


def _audit_snapshot(survey: Survey, verdict: Verdict, built: Path) -> Audit:
    """Compare the built snapshot with the db of each member that the verdict relies on."""
    names = reference_members(verdict)
    others = [
        audit.Db(name=member.name, host=LocalConnection(), path=member.readable_db.path)
        for member in survey.members
        if member.name in names and member.readable_db
    ]
    return audit.audit(audit.Db(name="source", host=LocalConnection(), path=str(built)), others)


def _warnings(
    survey: Survey, verdict: Verdict, source: Source, audit_result: Audit, *, explicit_source: bool
) -> tuple[Reason, ...]:
    """Return the data loss warnings for a snapshot built from ``source``."""
    warnings = list(gates.source_choice_warnings(verdict, source)) if explicit_source else []
    reason = source.loss.unproven
    if not source.loss.known and not reason:
        reason = source.loss.why[0] if source.loss.why else "the number of lost writes cannot be determined"
    warnings += unproven_warning(reason)
    warnings += salvage.warnings(source.salvage)
    if source.revision < survey.seen_revision:
        warnings.append(seen_revision_warning(survey.seen_revision, source.revision))
    for alarm in source.alarms:
        text = f"the snapshot keeps an alarm ({alarm}), so etcd will reject writes until you run `etcdctl alarm disarm`"
        warnings.append(Reason(code="alarm-active", text=text))
    if keys := leftovers.describe_v2_keys(survey):
        warnings.append(Reason(code="v2-keys-dropped", text=f"the snapshot does not include {keys}"))
    return (
        *warnings,
        *(
            Reason(code="source-differs", text=f"the snapshot omits data that is in {difference}")
            for difference in audit_result.differ
        ),
    )


def _wal_parts(files: DataFiles, source: Source, survey: Survey, directory: Path) -> tuple[WalPart, ...]:
    """Return the entries to replay as files. Those of a WAL copy, which may be in an archive, go to ``directory``."""
    wal_dirs = {member.name: member.wal_dir for member in survey.members}
    locate_copy = merge.locator(survey.wal_copies, files.open)
    parts: list[WalPart] = []
    for wal_slice in source.pieces:
        if wal_slice.from_copy:
            for batch in merge.fetch_batches([wal_slice], locate_copy):
                parts.append(build.write_entries(directory / f".slice-{len(parts)}", batch))
        else:
            wal_dir = wal_slice.wal_dir or wal_dirs[wal_slice.member]
            parts.append(WalPart(wal_dir=wal_dir, first=wal_slice.first, last=wal_slice.last))
    return tuple(parts)


def _choose_source(survey: Survey, verdict: Verdict, source_id: str) -> Source:
    """Return the recovery source to use. Raises Refused if the verdict is undecided and ``source_id`` is empty."""
    gates.require_backups_opened(survey, verdict, source_id)
    gates.require_stores_read(survey, verdict, source_id)
    if gates.needs_choice(verdict) and not source_id:
        raise Refused(verdict.summary, code="undecided", hint=gates.undecided_hint(verdict))
    return gates.choose_source(survey, verdict, source_id)
