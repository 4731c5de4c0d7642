"""Read a db's ``auth`` and ``authUsers`` buckets (``User`` in etcd's authpb/auth.proto)."""

from dataclasses import dataclass, field
from typing import Optional, Tuple

from requorum.etcd import protowire
from requorum.etcd.bolt import bbolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import as_bytes

_PASSWORD, _ROLES = 2, 3


@dataclass(frozen=True)
class User:
    """An etcd user. Never store or display ``password_hash``, which holds the user's bcrypt hash if there is one."""

    has_root_role: bool
    password_hash: bytes = field(default=b"", repr=False)


def read_user(path: str, name: str) -> Optional[User]:
    """Return an etcd user, or None if the db has no such user.

    Raises EtcdFileError if the db cannot be read. For a damaged page, the error's ``__cause__`` is a BadPage.
    """
    try:
        with bbolt.Bolt(path) as bolt:
            bucket = bolt.bucket(b"authUsers")
            item = bolt.get(bucket, name.encode(errors="replace")) if bucket is not None else None
            return decode(bytes(item.value)) if item is not None else None
    except (bbolt.BadPage, protowire.WireError) as err:
        raise EtcdFileError(path, f"cannot read the etcd users from the db: {err}", "failed") from err


def read_revision(path: str) -> Tuple[int, bool]:
    """Return the counter that each change to a user or role raises, and whether authentication is enabled.

    Raises EtcdFileError if the db cannot be read.
    """
    try:
        with bbolt.Bolt(path) as bolt:
            bucket = bolt.bucket(b"auth")
            values = {bytes(item.key): bytes(item.value) for item in bolt.items(bucket)} if bucket is not None else {}
    except bbolt.BadPage as err:
        raise EtcdFileError(path, f"cannot read the etcd users from the db: {err}", "failed") from err
    return int.from_bytes(values.get(b"authRevision", b"\1"), "big"), values.get(b"authEnabled") == b"\1"


def decode(record: bytes) -> User:
    """Decode an authpb.User. Raises WireError if it is malformed."""
    password_hash, roles = b"", []
    for number, _, value in protowire.fields(record):
        if number == _PASSWORD:
            password_hash = as_bytes(value)
        elif number == _ROLES:
            roles.append(as_bytes(value))
    return User(b"root" in roles, password_hash)
