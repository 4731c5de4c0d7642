"""Check the operator's etcd credentials before anything is changed, using a running member or a db file."""

import datetime
import os
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from requorum.base.errors import Refused, RequorumError, Unreachable
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.deployments.config import MemberConfig
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import users
from requorum.hosts.connection import Connection, Connections, LocalConnection
from requorum.hosts.credentials import Credentials
from requorum.hosts.system import commands, files, net
from requorum.plans.authentication import UserStore, user_store
from requorum.plans.model import Plan
from requorum.survey.evidence.model import Survey
from requorum.survey.member.endpoint import CREDENTIALS_HINT, Denied, Endpoint, credentials_hint
from requorum.verdict.model import Source

MAX_BCRYPT_COST = 16
"""The highest bcrypt cost that is accepted in a password hash. etcd's default is 10.

Each increment doubles the time to check a password. Without a limit, an untrusted host could make requorum hang.
"""
_BCRYPT_BYTES = 72


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """A reason why the credentials may not grant root access to etcd."""

    kind: Literal["missing", "wrong", "unchecked"]
    text: str
    hint: str = CREDENTIALS_HINT


def require_root(members: Iterable[Endpoint]) -> None:
    """Raise Refused if a serving member denies root access. Unresponsive members are left for the caller to report."""
    for member in members:
        try:
            if member.host.call(net.probe_port, member.config.endpoint):
                member.text(["role", "list"])  # cheap, and needs the root role in every version
        except Denied as err:
            raise Refused(err.message, code=err.code, changed="nothing was changed", hint=err.advice) from err
        except (commands.ProgramError, Unreachable):
            continue


def check_for_recovery(plan: Plan, survey: Survey, connections: Connections) -> Plan:
    """Check the etcd credentials for a recovery, and return the plan. Raises Refused if the credentials are wrong.

    Missing or unverifiable credentials only add a warning to the plan, so that a lost password cannot block a recovery.
    """
    problem = check_on_disk(survey, connections, plan.source)
    if problem is None:
        return plan
    if problem.kind == "wrong":
        raise Refused(
            problem.text,
            code="auth-failed",
            changed="nothing was changed",
            hint="correct the credentials. If you are restoring a backup, use the password that was valid when "
            "the backup was taken. To recover without comparing the members' hashes, omit the credentials "
            "and unset ETCDCTL_USER and ETCDCTL_PASSWORD",
        )
    blocked_actions = ["compare the members' hashes", "save a snapshot"]
    blocked_actions += ["clear the NOSPACE alarm"] if plan.full else []
    blocked_actions += [f"re-add {member.name}" for member in plan.members if member.rejoins]
    blocked_actions += [f"update the peer URL of {member.name}" for member in plan.started if member.moved]
    text = f"{problem.text}. Without root access, the recovery cannot {', '.join(blocked_actions[:-1])} or {blocked_actions[-1]}"
    text += f"; {problem.hint}" if problem.kind == "missing" else ""
    return add_warnings(plan, Reason(code="credentials-unconfirmed", text=text))


def warn_if_missing(plan: Plan, connections: Connections, notify: Callable[[str], object]) -> None:
    """Warn if a saved recovery plan needs etcd credentials and the current command was given none."""
    if plan.auth_enabled and plan.kind != "replace member" and connections[plan.members[0].host].credentials is None:
        notify(
            "warning: authentication is enabled and no credentials were given, so the recovery may be unable "
            "to compare the members' hashes"
        )


def check_on_disk(survey: Survey, connections: Connections, source: Source | None = None) -> Problem | None:
    """Check the etcd credentials against the user accounts in the db that the cluster will start from.

    Return the problem, or None if the credentials are valid or are not needed.
    """
    store = user_store(survey, source)
    members = [(member.host, member.known_config) for member in survey.members if member.known_config]
    if not store.enabled or not members:
        return None
    host, config = connections[members[0][0]], members[0][1]
    db_host = connections[store.host] if store.host else LocalConnection()
    if config.tls.cert and not _check_login(Credentials(cert=config.tls.cert), host, config, db_host, store):
        return None
    if host.credentials is None:
        return Problem(
            kind="missing", text="authentication is enabled, and no credentials were given", hint=credentials_hint(host)
        )
    return _check_login(host.credentials, host, config, db_host, store)


def _check_login(
    login: Credentials, host: Connection, config: MemberConfig, db_host: Connection, store: UserStore
) -> Problem | None:
    subject = f"authentication is enabled, and {login.label}"
    if not store.final:
        cause = "unapplied WAL entries may change" if store.path else "no intact db has"
        return Problem(kind="unchecked", text=f"{subject} cannot be checked yet: {cause} etcd's user accounts")
    try:
        name, fault = (login.user, "") if login.password else _certificate_user(login, host, config)
        fault = fault or _user_fault(db_host.call(users.read_user, store.path, name), name, login.password)
    except (RequorumError, EtcdFileError, OSError, ValueError) as err:
        return Problem(kind="unchecked", text=f"{subject} cannot be checked yet: {err}")
    if not fault:
        return None
    location = f"{store.host}:{store.path}" if store.host else store.path
    text = f"{subject} does not grant root access to the data in {location}: {fault}"
    return Problem(kind="missing" if login.optional else "wrong", text=text)


def _user_fault(user: users.User | None, name: str, password: str) -> str:
    """Return why a user has no root access, or an empty string. Raises ValueError for a hash that cannot be checked."""
    if user is None:
        return f"the user {name!r} does not exist"
    if password and not (user.password_hash and _password_matches(password, user.password_hash)):
        return "the password is wrong"
    return "" if user.has_root_role else f"the user {name!r} lacks the root role"


def _password_matches(password: str, password_hash: bytes) -> bool:
    import bcrypt

    cost = password_hash[4:6]
    if not cost.isdigit() or int(cost) > MAX_BCRYPT_COST:
        raise ValueError(f"the stored password hash is not a bcrypt hash, or its cost exceeds {MAX_BCRYPT_COST}")
    return bcrypt.checkpw(os.fsencode(password)[:_BCRYPT_BYTES], password_hash)


def _certificate_user(login: Credentials, host: Connection, config: MemberConfig) -> tuple[str, str]:
    """Return (common name, "") for the client certificate, or ("", reason) if etcd would reject it.

    Raises OSError or ValueError if the certificate cannot be checked.
    """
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
            # Inconclusive: this CA file verifies the server, which may trust other CAs for its clients.
            raise ValueError(f"the certificate's issuer is not in {config.ca}")
    names = chain[0].subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return (str(names[-1].value), "") if names else ("", "the certificate has no common name")
