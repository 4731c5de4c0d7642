"""Classify an exception for an :class:`Unknown`. Runs on the hosts too: Python 3.8, standard library only."""

from __future__ import annotations

from requorum.errors import RequorumError, Unreachable
from requorum.etcdfiles import faults
from requorum.evidence.codes import UnknownCode
from requorum.evidence.model import Unknown
from requorum.hosts.system import commands


def code_of(err: BaseException) -> UnknownCode:
    """Return the :class:`Unknown` code for ``err``, based on the types and errno values in its chain of causes."""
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
    """Return an :class:`Unknown` with the code and message of ``err``."""
    return Unknown(code=code_of(err), unknown=err.message if isinstance(err, RequorumError) else str(err))
