"""Add salvaged dbs to a survey if its intact sources lose writes."""

from dataclasses import replace

from requorum.base import interfaces
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence import source_ids
from requorum.survey.evidence.bases import list_damaged
from requorum.survey.evidence.model import Survey
from requorum.verdict.decide import decide
from requorum.verdict.recovery import salvages


def with_salvaged_dbs(survey: Survey, files: DataFiles, source: str) -> Survey:
    """Return a full survey with the salvages that may help, and with the one that the source ID ``source`` names."""
    if not survey.verified or not (list_damaged(survey) or source_ids.salvaged_name(source)):
        return survey
    if not (holders := salvages.worth_salvaging(survey, decide(survey), source)):
        return survey
    return replace(survey, salvaged=interfaces.salvage.salvage_all(survey, holders, files))
