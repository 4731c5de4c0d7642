"""Determine whether a write in the WAL passes etcd's permission checks.

etcd checks permissions when it applies an entry, so the WAL also contains denied writes. The rules follow
``isOpPermitted`` in auth/store.go. Patch releases differ in how they check nested transactions, leases and ``prev_kv``,
so the result is definite only if every release agrees.
"""

import contextlib
from dataclasses import dataclass
from typing import Callable, Dict, Iterable, Iterator, Mapping, Optional, Sequence, Tuple, Union

from requorum.etcd import messages, protowire
from requorum.etcd.bolt import bbolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry, as_bytes, as_int
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.etcd.replay import requests
from requorum.etcd.replay.requests import Compare, DeleteRange, Op, Put, Range, Request, Revoke, Txn

_READ, _WRITE, _READ_WRITE = 0, 1, 2
_HEADER = 100
_NO_END = b"\0"

KeysOfLease = Callable[[int], Iterable[bytes]]


@dataclass(frozen=True)
class Permission:
    """A permission on a key range, or on a single key if ``end`` is empty."""

    kind: int
    key: bytes
    end: bytes

    def covers(self, kind: int, key: bytes, end: bytes = b"") -> bool:
        """Return whether this permission grants ``kind`` access to a key, or to a whole range."""
        if self.kind not in (kind, _READ_WRITE) or key < self.key:
            return False
        if not self.end:
            return key == self.key and not end
        if not end:
            return self.end == _NO_END or key < self.end
        return self.end == _NO_END if end == _NO_END else key < end and (self.end == _NO_END or end <= self.end)


_ROOT = Permission(_READ_WRITE, b"", _NO_END)


@dataclass(frozen=True)
class Policy:
    """Each user's permissions at one auth revision."""

    revision: int
    users: Dict[bytes, Tuple[Permission, ...]]

    def permits(self, entry: Entry, request: Request, keys_of: KeysOfLease) -> Optional[bool]:
        """Return whether a request passes etcd's permission checks, or None if the outcome is uncertain.

        Raises WireError if the entry is malformed.
        """
        needs = list(_required_permissions(request, keys_of))
        user, revision = sender(entry)
        if needs and revision not in (0, self.revision):
            return None  # etcd denies an old auth revision, but early releases did not always persist the current one
        granted = self.users.get(user, ()) if revision else ()
        if _ROOT in granted or all(any(permission.covers(*need) for permission in granted) for need in needs):
            return True
        outermost = (*request.success, *request.failure) if isinstance(request, Txn) else (request,)
        written = [op.key for op in outermost if isinstance(op, Put) or (isinstance(op, DeleteRange) and not op.end)]
        return None if all(any(permission.covers(_WRITE, key) for permission in granted) for key in written) else False


def _required_permissions(
    request: Union[Request, Op, Compare], keys_of: KeysOfLease
) -> Iterator[Tuple[int, bytes, bytes]]:
    """Yield each permission that any etcd release may require for a request, including read access for ``prev_kv``."""
    if isinstance(request, Txn):
        for part in (*request.compares, *request.success, *request.failure):
            yield from _required_permissions(part, keys_of)
    elif isinstance(request, (Compare, Range)):
        yield _READ, request.key, request.end
    elif isinstance(request, (Put, DeleteRange)):
        end = request.end if isinstance(request, DeleteRange) else b""
        yield from ((kind, request.key, end) for kind in (_READ, _WRITE))
    if isinstance(request, (Put, Revoke)) and request.lease:
        yield from ((_WRITE, key, b"") for key in keys_of(request.lease))


def sender(entry: Entry) -> Tuple[bytes, int]:
    """Return the user name and auth revision from an entry's request header.

    An auth revision of 0 means that the request has no user. Raises WireError if the entry is malformed.
    """
    header = _fields(as_bytes(_request_fields(entry).get(_HEADER, b"")))
    return as_bytes(header.get(2, b"")), as_int(header.get(3, 0))


def is_query(entry: Entry) -> bool:
    """Return whether an entry is a login or a read-only auth request. Raises WireError if the entry is malformed."""
    return requests.auth_field(entry) in requests.AUTH_QUERIES


def last_login_changes(entries: Sequence[Entry]) -> Tuple[int, int]:
    """Return two indexes: the last entry that enables authentication, and the last entry that changes who can log in.

    An index is 0 if there is no such entry. An entry counts even if etcd denied its request.
    """
    enabled = changed = 0
    for entry in entries:
        with contextlib.suppress(protowire.WireError):
            field = requests.auth_field(entry)
            if field in requests.LOGIN_CHANGES:
                changed = max(changed, entry.index)
            if field == requests.AUTH_ENABLE:
                enabled = max(enabled, entry.index)
    return enabled, changed


def read_policy(facts: DbFacts) -> Optional[Policy]:
    """Read a db's users and roles (authpb/auth.proto).

    Return None if they are unreadable, or if the db has changed since ``facts`` was read.
    """
    with contextlib.suppress(EtcdFileError, bbolt.BadPage, protowire.WireError), bbolt.Bolt(facts.path) as bolt:
        policy = policy_of(*(_records(bolt, name) for name in (b"auth", b"authUsers", b"authRoles")))
        if policy.revision and bolt.meta.txid == facts.txid:
            return policy
    return None


def policy_of(settings: Mapping[bytes, bytes], users: Mapping[bytes, bytes], roles: Mapping[bytes, bytes]) -> Policy:
    """Return the policy in the three authentication buckets. Raises WireError if an item is malformed."""
    granted = {name: tuple(map(_permission, _repeated(role, 2))) for name, role in roles.items()}
    granted[b"root"] = (_ROOT,)
    by_user = {
        name: tuple(permission for role in _repeated(user, 3) for permission in granted.get(role, ()))
        for name, user in users.items()
    }
    return Policy(int.from_bytes(settings.get(b"authRevision", b""), "big"), by_user)


def _records(bolt: bbolt.Bolt, name: bytes) -> Dict[bytes, bytes]:
    bucket = bolt.bucket(name)
    return {bytes(item.key): bytes(item.value) for item in bolt.items(bucket)} if bucket is not None else {}


def _permission(message: bytes) -> Permission:
    fields = _fields(message)
    return Permission(as_int(fields.get(1, _READ)), as_bytes(fields.get(2, b"")), as_bytes(fields.get(3, b"")))


def _request_fields(entry: Entry) -> Dict[int, Union[int, bytes]]:
    return _fields(entry.data) if entry.type == messages.ENTRY_NORMAL else {}


def _fields(message: bytes) -> Dict[int, Union[int, bytes]]:
    return {number: value for number, _, value in protowire.fields(message)}


def _repeated(message: bytes, wanted: int) -> Iterator[bytes]:
    return (as_bytes(value) for number, _, value in protowire.fields(message) if number == wanted)
