"""Check the operator's etcd credentials before anything changes: against a serving member, or against the users in a db."""

import datetime
import os
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from requorum.deployments.config import MemberConfig
from requorum.errors import Refused, RequorumError, Unreachable
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.mvcc import users
from requorum.evidence.model import Survey
from requorum.hosts.connection import Connection, Connections, LocalConnection
from requorum.hosts.credentials import Credentials
from requorum.hosts.system import commands, files, net
from requorum.procedures.authentication import UserStore, user_store
from requorum.procedures.model import Plan
from requorum.reasons import Reason, add_warnings
from requorum.survey.member.endpoint import CREDENTIALS_HINT, Denied, Endpoint
from requorum.verdict.model import Source

MAX_BCRYPT_COST = 16
"""A host supplies the hash, and each step doubles the work. etcd's default is 10."""
_BCRYPT_BYTES = 72


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Why the credentials may not give root access."""

    kind: Literal["missing", "wrong", "unchecked"]
    text: str


def require_root(members: Iterable[Endpoint]) -> None:
    """Raise Refused if a serving member denies root access. The caller's own checks report members that do not answer."""
    for member in members:
        try:
            if member.host.call(net.answers, member.config.endpoint):
                member.text(["role", "list"])  # cheap, and needs the root role in every version
        except Denied as err:
            raise Refused(err.message, code=err.code, changed="nothing was changed", hint=err.hint) from err
        except (commands.ProgramError, Unreachable):
            continue


def gate_recovery(plan: Plan, survey: Survey, connections: Connections) -> Plan:
    """Raise Refused for wrong credentials. Missing ones only add a warning: a lost password must not keep a cluster down."""
    problem = check_on_disk(survey, connections, plan.source)
    if problem is None:
        return plan
    if problem.kind == "wrong":
        raise Refused(
            problem.text,
            code="auth-failed",
            changed="nothing was changed",
            hint="correct the credentials (a backup has the passwords of its own time); or omit them, ETCDCTL_USER and "
            "ETCDCTL_PASSWORD included, to recover without comparing the members' hashes",
        )
    limits = ["compare the members' hashes", "save a snapshot"]
    limits += ["clear the NOSPACE alarm"] if plan.full else []
    limits += [f"add {member.name} again" for member in plan.members if member.rejoins]
    limits += [f"update the peer URL of {member.name}" for member in plan.started if member.moved]
    text = f"{problem.text}. Without root access, the recovery cannot {', '.join(limits[:-1])} or {limits[-1]}"
    text += f"; {CREDENTIALS_HINT}" if problem.kind == "missing" else ""
    return add_warnings(plan, Reason(code="credentials-unconfirmed", text=text))


def warn_if_missing(plan: Plan, connections: Connections, tell: Callable[[str], object]) -> None:
    """Warn before a stored recovery plan runs without credentials. It may have been made with them."""
    if plan.auth_enabled and plan.kind != "replace member" and connections[plan.members[0].host].credentials is None:
        tell("warning: authentication is enabled and no credentials were given, so hashes may not be compared")


def check_on_disk(survey: Survey, connections: Connections, source: Source | None = None) -> Problem | None:
    """Compare the credentials with the users that the cluster will start with. Return None if they fit, or are not needed."""
    store = user_store(survey, source)
    members = [(member.host, member.known_config) for member in survey.members if member.known_config]
    if not store.enabled or not members:
        return None
    host, config = connections[members[0][0]], members[0][1]
    holder = connections[store.host] if store.host else LocalConnection()
    if config.cert and not _check(Credentials(cert=config.cert), host, config, holder, store):
        return None
    if host.credentials is None:
        return Problem(kind="missing", text="authentication is enabled, and no credentials were given")
    return _check(host.credentials, host, config, holder, store)


def _check(
    login: Credentials, host: Connection, config: MemberConfig, holder: Connection, store: UserStore
) -> Problem | None:
    subject = f"authentication is enabled, and {login.label}"
    if not store.final:
        return Problem(kind="unchecked", text=f"{subject} cannot be checked yet: the WAL may change the db's users")
    try:
        name, fault = (login.user, "") if login.password else _certificate_user(login, host, config)
        fault = fault or _user_fault(holder.call(users.read_user, store.path, name), name, login.password)
    except (RequorumError, EtcdFileError, OSError, ValueError) as err:
        return Problem(kind="unchecked", text=f"{subject} cannot be checked yet: {err}")
    if not fault:
        return None
    place = f"{store.host}:{store.path}" if store.host else store.path
    text = f"{subject} gives no root access to the data in {place}: {fault}"
    return Problem(kind="missing" if login.optional else "wrong", text=text)


def _user_fault(user: users.User | None, name: str, password: str) -> str:
    """Return why a user has no root access, or an empty string. Raises ValueError for a hash that cannot be checked."""
    if user is None:
        return f"there is no user {name!r}"
    if password and not (user.password_hash and _matches(password, user.password_hash)):
        return "the password is wrong"
    return "" if user.has_root_role else f"the user {name!r} lacks the root role"


def _matches(password: str, password_hash: bytes) -> bool:
    import bcrypt

    cost = password_hash[4:6]
    if not cost.isdigit() or int(cost) > MAX_BCRYPT_COST:
        raise ValueError(f"the stored hash is not bcrypt with a cost of at most {MAX_BCRYPT_COST}")
    return bcrypt.checkpw(os.fsencode(password)[:_BCRYPT_BYTES], password_hash)


def _certificate_user(login: Credentials, host: Connection, config: MemberConfig) -> tuple[str, str]:
    """Return a certificate's common name, and why etcd would not accept the certificate. Raises OSError or ValueError."""
    from cryptography import x509  # slow to import

    if not config.endpoint.startswith(("https:", "unixs:")):
        return "", f"{config.endpoint} does not use TLS"
    try:
        chain = x509.load_pem_x509_certificates(login.pem.encode() or host.call(files.read_file, Path(login.cert)))
    except FileNotFoundError:
        return "", f"the certificate and its key are neither on this machine nor on {host.name}"
    if chain[0].not_valid_after_utc < datetime.datetime.now(datetime.UTC):
        return "", "the certificate has expired"
    if config.ca:
        trusted = x509.load_pem_x509_certificates(host.call(files.read_file, Path(config.ca)))
        if not {link.issuer for link in chain} & {authority.subject for authority in trusted}:
            # Only a doubt: this file verifies the server, which may trust other authorities for its clients.
            raise ValueError(f"its issuer is not in {config.ca}")
    names = chain[0].subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return (str(names[-1].value), "") if names else ("", "the certificate has no common name")
