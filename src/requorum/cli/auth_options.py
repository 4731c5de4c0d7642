"""The options that supply etcd credentials."""

from __future__ import annotations

import functools
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

if TYPE_CHECKING:
    from requorum.operations.credentials import EtcdAuth

PROMPT_FLAG = "--ask-etcd-pass"
NAMES = ("--etcd-user", "--etcd-password-file", "--etcd-cert", "--etcd-key", PROMPT_FLAG)
OPTIONS = (
    click.option(
        "--etcd-user",
        default="",
        metavar="NAME",
        envvar="REQUORUM_ETCD_USER",
        help="The etcd user, if authentication is enabled (default: ETCDCTL_USER, then root).",
    ),
    click.option(
        "--etcd-password-file",
        type=click.Path(path_type=Path),
        metavar="FILE",
        envvar="REQUORUM_ETCD_PASSWORD_FILE",
        help="Read the etcd user's password from this file.",
    ),
    click.option(PROMPT_FLAG, is_flag=True, help="Prompt for the etcd user's password."),
    click.option(
        "--etcd-cert",
        default="",
        metavar="FILE",
        envvar="REQUORUM_ETCD_CERT",
        help="Authenticate to etcd with this client certificate instead of a password. The certificate's "
        "common name must be an etcd user with the root role. The file must exist on this machine or on "
        "every host.",
    ),
    click.option(
        "--etcd-key", default="", metavar="FILE", envvar="REQUORUM_ETCD_KEY", help="The private key for --etcd-cert."
    ),
)


def pop_credentials(values: dict[str, Any]) -> EtcdAuth:
    """Remove the credential options from a command's arguments and return them.

    Raises UsageError if they are invalid.
    """
    from requorum.operations.credentials import EtcdAuth

    ask = values.pop("ask_etcd_pass")
    return EtcdAuth(
        user=values.pop("etcd_user"),
        password_file=values.pop("etcd_password_file"),
        cert=values.pop("etcd_cert"),
        key=values.pop("etcd_key"),
        ask=ask,
        prompt=_prompt if sys.stdin.isatty() and (ask or sys.stderr.isatty()) else None,
    )


def credential_args(auth: EtcdAuth) -> list[str]:
    """Return the command-line arguments that pass the credentials in ``auth`` to another command."""
    values = (auth.user, auth.password_file, auth.cert, auth.key)
    words = [word for name, value in zip(NAMES, values, strict=False) if value for word in (name, str(value))]
    return [*words, PROMPT_FLAG] if auth.ask else words


@functools.cache  # a command may connect to its hosts several times
def _prompt(user: str) -> str:
    return str(click.prompt(f"Password for etcd user {user}", hide_input=True, err=True))
