"""Survey a cluster or some data dirs, and fetch the source that the operator names by its ID."""

from collections.abc import Sequence
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.features.objects.commands.source_files import files_of_source
from requorum.features.objects.history.reading import Files
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.plans import gates
from requorum.survey.datafiles.files import DataFiles


def fetch(
    source_id: str, cluster: ClusterAccess | None, dirs: Sequence[Path], snapshots: Sequence[str], fetcher: DataFiles
) -> tuple[Files, int]:
    """Survey the cluster or ``dirs``. Return a source's files, and its revision or 0 if that is uncertain."""
    if cluster:
        survey = surveys.survey_hosts(cluster, snapshots, in_full=True, source=source_id)
    else:
        survey = surveys.survey_files(fetcher, dirs, snapshots, in_full=True, source=source_id)
    verdict = surveys.assess(survey).verdict
    if not verdict.sources:
        raise UsageError(f"the survey lists no source: {verdict.summary}", hint="name a member, a backup or `live`")
    source = gates.choose_source(survey, verdict, surveys.resolve_source(survey, source_id))
    return files_of_source(source, survey, fetcher), source.revision if source.revision_exact else 0
