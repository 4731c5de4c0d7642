"""Send requests to a running member. All etcdctl calls to members go through this module.

A request is first sent with the member's own TLS files. Only if etcd denies it is it retried with the operator's
credentials, so they are not sent to clusters that do not need them. This also avoids unnecessary password logins. Such
a login requires quorum, adds a raft entry and fails on a learner.
"""

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from requorum.base.errors import RequorumError
from requorum.deployments import surroundings
from requorum.deployments.config import MemberConfig
from requorum.etcd import datadir, output
from requorum.etcd.mvcc import live_db
from requorum.hosts.connection import Connection
from requorum.hosts.credentials import Credentials
from requorum.hosts.etcd_programs import client
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import commands

T = TypeVar("T")

CALL_SECONDS = 10.0
CREDENTIALS_HINT = (
    "supply the credentials of an etcd user with the root role: `--etcd-password-file FILE`, "
    "`--ask-etcd-pass`, or `--etcd-cert FILE` with `--etcd-key FILE`"
)


def credentials_hint(host: Connection) -> str:
    """Return how to supply the credentials that a member asks for."""
    return "; ".join(filter(None, (CREDENTIALS_HINT, surroundings.of(host).where_credentials_are())))


class Denied(RequorumError):
    """etcd denied a request because authentication is enabled and the credentials are missing or were rejected."""

    default_code = "auth-enabled"


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """A client for one member. It runs etcdctl on the member's host, with that host's TLS files."""

    host: Connection
    binaries: Binaries
    config: MemberConfig

    @property
    def name(self) -> str:
        """The member's name."""
        return self.config.name

    @property
    def flags(self) -> list[str]:
        """The etcdctl flags for the member's endpoint and TLS files."""
        tls = self.config.tls
        return client.client_flags(self.config.endpoint, tls.ca, tls.cert, tls.key)

    def find_bad_page(self) -> str:
        """Describe a page on which a hash request would crash the member. Return "" if none is known."""
        if self.host.has_python:
            with contextlib.suppress(RequorumError, OSError):  # the request that follows reports a lost host
                return self.host.call(live_db.find_bad_page, datadir.layout_of(self.config.data_dir).db)
        return ""

    def json(self, words: Sequence[str], seconds: float = CALL_SECONDS, *, log_in: bool = True) -> Any:
        """Run etcdctl and return its parsed JSON output. See :meth:`call` for ``log_in`` and the exceptions raised."""
        return self.call(client.ctl_json, list(words), seconds=seconds, log_in=log_in)

    def text(self, words: Sequence[str], seconds: float = CALL_SECONDS) -> str:
        """Run etcdctl and return its output. Raises Denied if etcd denies access, or ProgramError on other failures."""
        return self.call(client.ctl, list(words), seconds=seconds)

    def call(self, function: Callable[..., T], *args: object, log_in: bool = True, **options: object) -> T:
        """Call a function that runs etcdctl on the member's host, passing it the binaries, the flags and ``args``.

        With ``log_in``, a denied request is retried with the operator's credentials, passed as ``login``. Raises Denied
        if access is still denied, or ProgramError on other failures.
        """
        login = self.host.credentials if log_in else None
        try:
            return self.host.call(function, self.binaries, self.flags, *args, **options)
        except commands.ProgramError as err:
            if not output.denial(err.detail):
                raise
            if login is None:
                text = f"authentication is enabled, and {self.name} denied the request because no credentials were sent"
                raise Denied(text, hint=credentials_hint(self.host)) from err
        if self.host.local:
            login = replace(login, pem="")
        try:
            return self.host.call(function, self.binaries, self.flags, *args, login=login, **options)
        except commands.ProgramError as err:
            reason = output.denial(err.detail) or self._certificate_fault(login)
            if not reason:
                raise
            text = f"authentication is enabled, and {self.name} denied a request that used {login.label}: {reason}"
            raise Denied(text, hint=CREDENTIALS_HINT, code="auth-failed") from err

    def _certificate_fault(self, login: Credentials) -> str:
        """Return an explanation if the operator's certificate is why etcdctl cannot connect, or an empty string.

        The certificate is blamed only if etcdctl can connect with the member's own certificate. etcdctl itself reports
        only a timeout in this case.
        """
        if login.password or not (fault := self._connection_fault(login)) or self._connection_fault(None):
            return ""
        return f"the certificate cannot be read, or etcd does not trust it ({fault})"

    def _connection_fault(self, login: Credentials | None) -> str:
        words = ["endpoint", "status"]
        try:
            self.host.call(client.ctl, self.binaries, self.flags, words, seconds=client.DIAL_SECONDS, login=login)
        except commands.ProgramError as err:
            return "" if output.denial(err.detail) else commands.last_line(err.detail) or str(err)
        return ""
