"""The etcd credentials of a connection. They are kept only in memory, and never appear in a plan or report.

This module also runs on the hosts.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    """An etcd user and password, or the paths of a client certificate and its key.

    - ``pem``: the contents of the certificate and key files, if they are on the operator's machine.
    - ``optional``: whether the certificate comes from etcdctl's environment variables. Those are often set only for
      TLS, so it is not an error if the certificate matches no etcd user.
    """

    user: str = ""
    password: str = field(default="", repr=False)
    cert: str = ""
    key: str = ""
    pem: str = field(default="", repr=False)
    optional: bool = False

    @property
    def label(self) -> str:
        """A description of the credentials that is safe to show in messages."""
        return f"the password of user {self.user}" if self.password else f"the certificate {self.cert}"


def mask_passwords(text: str, environ: Mapping[str, str]) -> str:
    """Mask any passwords in ``text`` that come from ETCDCTL_PASSWORD or ETCDCTL_USER in ``environ``."""
    passwords = (environ.get("ETCDCTL_PASSWORD", ""), environ.get("ETCDCTL_USER", "").partition(":")[2])
    for password in sorted(filter(None, passwords), key=len, reverse=True):
        text = text.replace(password, "***")
    return text
