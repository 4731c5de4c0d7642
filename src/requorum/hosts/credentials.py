"""The etcd credentials that a connection carries. They are held in memory only, and are part of no plan or report.

Runs on the hosts too: Python 3.8, standard library only.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    """A ``user`` with a ``password``, or the paths of a client certificate and its key.

    ``pem`` is the content of both files if they are on the operator's machine. ``optional``: the certificate comes from
    etcdctl's variables, which are often set only for TLS, so it is no mistake if it belongs to no etcd user.
    """

    user: str = ""
    password: str = field(default="", repr=False)
    cert: str = ""
    key: str = ""
    pem: str = field(default="", repr=False)
    optional: bool = False

    @property
    def label(self) -> str:
        """A description for messages."""
        return f"the password of user {self.user}" if self.password else f"the certificate {self.cert}"


def masked(text: str, environ: Mapping[str, str]) -> str:
    """Hide etcdctl's passwords in the output of a program that inherited ``environ``."""
    passwords = (environ.get("ETCDCTL_PASSWORD", ""), environ.get("ETCDCTL_USER", "").partition(":")[2])
    for password in sorted(filter(None, passwords), key=len, reverse=True):
        text = text.replace(password, "***")
    return text
