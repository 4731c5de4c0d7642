"""Classify the exceptions that keep a survey from collecting evidence.

Runs on the hosts too: Python 3.8, standard library only.
"""

from __future__ import annotations

from requorum.base.errors import RequorumError, Unreachable
from requorum.etcd import faults
from requorum.hosts.system import commands
from requorum.survey.evidence.codes import UnknownCode
from requorum.survey.evidence.model import Unknown


def code_of(err: BaseException) -> UnknownCode:
    """Return a reason code, such as ``unreachable`` or ``denied``, based on an exception and its chain of causes."""
    link: BaseException | None = err
    while link is not None:
        if isinstance(link, Unreachable):
            return "unreachable"
        if isinstance(link, faults.EtcdFileError):
            return link.cause
        if isinstance(link, OSError):
            return "denied" if commands.reports_denied(link.strerror or "") else faults.code_of_errno(link.errno)
        if isinstance(link, commands.ProgramError):
            return "denied" if commands.reports_denied(link.detail) else "failed"
        link = link.__cause__
    return "failed"


def unknown_of(err: BaseException) -> Unknown:
    """Return a placeholder for evidence that could not be collected, with ``err`` as the reason."""
    return Unknown(code=code_of(err), unknown=err.message if isinstance(err, RequorumError) else str(err))
