"""Choose the variables, including credentials, that a scheduled backup runs with."""

import os
import re
from collections.abc import Container, Mapping
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.user_input import input_files
from requorum.deployments import envfile
from requorum.hosts.credentials import Credentials
from requorum.inventory import signers

_HEADER = "# The environment of scheduled backups. `requorum backup schedule` keeps the variables that you add.\n"
_AWS_KEYS = {"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"}
_LOGINS = (
    {*_AWS_KEYS, "AWS_PROFILE"},
    {"ETCDCTL_USER", "ETCDCTL_PASSWORD", "REQUORUM_ETCD_CERT", "REQUORUM_ETCD_KEY", "ETCDCTL_CERT", "ETCDCTL_KEY"},
)
"""Groups of variables that are replaced together, because a leftover one would override a new login."""
_GENERAL = re.compile(r"PYTHONPATH|SHIV_ROOT|ANSIBLE_\w+|SSL_CERT_(FILE|DIR)|(?i:(https?|all|no)_proxy)", re.ASCII)
_PERSONAL = ("REQUORUM_STATE_DIR", "XDG_STATE_HOME", "DOCKER_HOST", "DOCKER_CONTEXT", "CONTAINER_HOST")


def inherited(environ: Mapping[str, str], *, s3: bool, same_user: bool) -> dict[str, str]:
    """Return the operator's variables that a service on this machine needs. Temporary AWS keys are left out."""
    temporary = _AWS_KEYS if environ.get("AWS_SESSION_TOKEN") else set()
    values = {
        name: value
        for name, value in environ.items()
        if _GENERAL.fullmatch(name)
        or (same_user and name in _PERSONAL)
        or (s3 and name.startswith("AWS_") and name not in temporary)
    }
    values["PATH"] = ":".join(filter(os.path.isabs, environ.get("PATH", "").split(":")))
    return {name: value for name, value in values.items() if value}


def has_aws_login(names: Container[str]) -> bool:
    """Return whether some variables, or an environment file's text, select AWS credentials."""
    return "AWS_ACCESS_KEY_ID" in names or "AWS_PROFILE" in names


def etcd_login(credentials: Credentials | None) -> dict[str, str]:
    """Return the variables that supply etcd credentials."""
    if credentials is None:
        return {}
    if credentials.password:
        return {"ETCDCTL_USER": credentials.user, "ETCDCTL_PASSWORD": credentials.password}
    prefix = "ETCDCTL" if credentials.optional else "REQUORUM_ETCD"
    return {f"{prefix}_CERT": credentials.cert, f"{prefix}_KEY": credentials.key}


def read_file(path: Path) -> dict[str, str]:
    """Read ``NAME=VALUE`` lines from a file or a pipe. They may start with ``export``. Raises UsageError."""
    try:
        raw = input_files.read_secret(path, input_files.MAX_BYTES) if path.is_fifo() else input_files.read(path)
    except OSError as err:
        raise UsageError(f"{path}: {err.strerror}") from err
    with input_files.parsing(path):
        text = input_files.decode(raw)
    if re.search(r"(?m)^\[.*\]\s*$", text) or not (values := envfile.parse(re.sub(r"(?m)^[ \t]*export +", "", text))):
        raise UsageError(f"{path}: not an environment file", hint="write lines such as AWS_ACCESS_KEY_ID=VALUE")
    return values


def merge(old: Mapping[str, str], new: Mapping[str, str]) -> dict[str, str]:
    """Return ``old`` updated with ``new``. A login is replaced as a whole, and only by another login."""
    deliberate = new.keys() - {"ETCDCTL_CERT", "ETCDCTL_KEY"}  # often set only for TLS
    replaced = {name for login in _LOGINS if login & deliberate for name in login}
    replaced |= {signers.SIGNERS_VARIABLE, signers.KEY_VARIABLE}  # a signer that was removed must not stay trusted
    return {name: value for name, value in old.items() if name not in replaced} | dict(new)


def updated_text(text: str, values: Mapping[str, str]) -> str:
    """Return an environment file with ``values`` merged into it. Raises RequorumError if systemd would reject it."""
    merged = merge(envfile.parse(text), values)
    if text and merged == envfile.parse(text):
        return text
    text = envfile.edit(_HEADER, dict(sorted(merged.items())))
    envfile.check(text, "the service's environment")
    return text
