"""Read the operator's etcd credentials from options, files, etcdctl's environment variables or a prompt."""

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.user_input import input_files
from requorum.hosts.credentials import Credentials

__all__ = ["MAX_PASSWORD_BYTES", "MAX_PEM_BYTES", "EtcdAuth", "read_password", "resolve"]

MAX_PASSWORD_BYTES = 4096
MAX_PEM_BYTES = 32 << 10


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdAuth:
    """The sources of etcd credentials. An explicit password or certificate overrides etcdctl's environment variables.

    - ``user``: the etcd user; defaults to the name in ``ETCDCTL_USER``, then to root
    - ``password``, ``password_file``: the password, or a file that contains it
    - ``cert``, ``key``: a client certificate and key, read from this machine if present, otherwise from each host
    - ``prompt``: returns the password for a given user; called if ``ask`` is set or a named user has no password
    - ``optional``: warn and continue if the credentials cannot be read

    Raises UsageError if the fields conflict.
    """

    user: str = ""
    password: str = field(default="", repr=False)
    password_file: Path | None = None
    cert: str = ""
    key: str = ""
    ask: bool = False
    prompt: Callable[[str], str] | None = None
    optional: bool = False

    def __post_init__(self) -> None:
        _check_options(self)


def resolve(auth: EtcdAuth, environ: Mapping[str, str]) -> Credentials | None:
    """Return the credentials from ``auth`` or ``environ``, or None if neither has any.

    Raises UsageError if they are incomplete or invalid. The error message never includes a secret.
    """
    if auth.cert:
        return _certificate(auth.cert, auth.key, optional=False)
    env_user, env_password = environ.get("ETCDCTL_USER", ""), environ.get("ETCDCTL_PASSWORD", "")
    # If ETCDCTL_PASSWORD is set, etcdctl treats NAME:PASSWORD as the name. Always split it, so no message leaks it.
    env_user, _, inline_password = env_user.partition(":")
    user = auth.user or env_user or "root"
    password = read_password(auth.password_file) if auth.password_file else auth.password
    if not password and not auth.ask and env_user in ("", user):
        password = env_password or inline_password
    if not password and auth.prompt and (auth.ask or auth.user or env_user):
        password = auth.prompt(user)
    if "\0" in password or len(os.fsencode(password)) > MAX_PASSWORD_BYTES:
        raise UsageError(f"the etcd password contains a NUL character or is longer than {MAX_PASSWORD_BYTES} bytes")
    if password:
        return Credentials(user=user, password=password)
    if auth.user or auth.ask:
        raise UsageError(
            f"no password was given for etcd user {user}",
            hint="use `--etcd-password-file FILE`, or set ETCDCTL_PASSWORD",
        )
    cert, key = environ.get("ETCDCTL_CERT"), environ.get("ETCDCTL_KEY")
    return _certificate(cert, key, optional=True) if cert and key else None


def _check_options(auth: EtcdAuth) -> None:
    if ":" in auth.user or not auth.user.isprintable():
        raise UsageError(
            "--etcd-user accepts only a user name, because other users on this machine can see the command line",
            hint="supply the password with `--etcd-password-file FILE` or `--ask-etcd-pass`",
        )
    if bool(auth.cert) != bool(auth.key):
        raise UsageError("--etcd-cert and --etcd-key must be used together")
    if sum(map(bool, (auth.password, auth.password_file, auth.ask, auth.cert))) > 1:
        raise UsageError("use only one of --etcd-password-file, --ask-etcd-pass and --etcd-cert")
    if auth.cert and auth.user:
        raise UsageError("--etcd-user cannot be used with --etcd-cert: the certificate's common name is the user")


def read_password(path: Path) -> str:
    """Read a password from a file, stripping any byte order mark and trailing newlines but preserving spaces.

    Raises UsageError if the file is unreadable, too large, or not a single line of text.
    """
    raw = _read(path, MAX_PASSWORD_BYTES)
    try:
        text = input_files.decode(raw)
    except input_files.Malformed:
        raise UsageError(f"{path}: the password file is not UTF-8 text") from None
    password = text.rstrip("\r\n")
    if not password or any(character in password for character in "\r\n\0"):
        raise UsageError(f"{path}: the password file must contain exactly one non-empty line")
    return password


def _read(path: Path, limit: int) -> bytes:
    try:
        return input_files.read_secret(path, limit)
    except OSError as err:
        raise UsageError(f"{path}: {err.strerror}") from err


def _certificate(cert: str, key: str, *, optional: bool) -> Credentials:
    if os.path.isabs(cert) and os.path.isabs(key) and not os.access(key, os.R_OK):
        return Credentials(cert=cert, key=key, optional=optional)
    try:
        pem = _key_pair(Path(cert), Path(key))
    except UsageError:
        if not optional:
            raise
        pem = ""  # etcdctl reports the error if the certificate is ever needed
    return Credentials(cert=os.path.abspath(cert), key=os.path.abspath(key), pem=pem, optional=optional)


def _key_pair(cert: Path, key: Path) -> str:
    """Return a certificate chain and its key as one PEM string. Raises UsageError if they are invalid or do not match."""
    from cryptography import exceptions, x509  # slow to import
    from cryptography.hazmat.primitives import serialization

    chain, secret = _read(cert, MAX_PEM_BYTES), _read(key, MAX_PEM_BYTES)
    try:
        public = x509.load_pem_x509_certificate(chain).public_key()
    except (ValueError, exceptions.UnsupportedAlgorithm):
        raise UsageError(f"{cert}: not a PEM certificate") from None
    try:
        private = serialization.load_pem_private_key(secret, None)
    except (ValueError, TypeError, exceptions.UnsupportedAlgorithm):
        raise UsageError(f"{key}: not an unencrypted PEM private key") from None
    if private.public_key() != public:
        raise UsageError(f"private key {key} does not match certificate {cert}")
    return b"\n".join(dict.fromkeys((chain, secret))).decode("ascii", "ignore").replace("\0", "")
