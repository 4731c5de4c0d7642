"""The records that describe a backup in a store. Neither is encrypted, so neither may contain a secret."""

import datetime
from dataclasses import dataclass
from typing import Literal

from requorum.backups.identity import ClusterIdentity, parse_id

SCHEMA = "requorum/Backup/v1"
VERIFICATION_SCHEMA = "requorum/BackupVerification/v1"


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupMember:
    """A member of the cluster at the time of the backup. ``id`` is hexadecimal."""

    name: str
    id: str
    host: str = ""
    peer_urls: tuple[str, ...] = ()
    learner: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupHost:
    """A host with files in a backup. ``member`` is the name of its etcd member, if it has one."""

    name: str
    member: str = ""
    complete: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupFile:
    """A file of a backup. The ``plain_`` fields describe it after decryption and decompression.

    ``role`` is "snapshot", "config" or "secrets". Readers ignore any other role.
    """

    role: str
    name: str
    size: int
    sha256: str
    plain_size: int
    plain_sha256: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """The description of a backup. It is written last, so a backup without one is incomplete.

    - ``id``: the UTC time and a random suffix, such as 20261227T031000Z-5f3a9c.
    - ``cluster``: the name of the cluster's directory in the store.
    - ``cluster_id``: etcd's cluster ID in hexadecimal. A rebuild changes it.
    - ``kubernetes_uid``: the UID of the kube-system namespace, if there is one. It survives a rebuild.
    - ``time``: when the snapshot was taken, in RFC 3339 and UTC, by the clock of the machine ``taken_by``.
    - ``reset_time``: the ``time`` of the store's first backup after the cluster was last replaced on purpose, if any.
    - ``source``: the name of the member that supplied the snapshot.
    - ``request_id``: the hexadecimal ID of the request in WAL entry ``index``, if known. It identifies the WAL that
      continues the snapshot, because no other incarnation of the cluster has that request.
    - ``hash``: etcd's HashKV at ``revision``, which depends on ``compact_revision``. None if it is unknown.
    - ``keys``: the number of live keys at ``revision``. None if it is unknown.
    - ``encryption_keys``: the PROVIDER:NAME of each key that Kubernetes encrypted a value with. None if unknown.
    - ``recipients``: the public keys that the files are encrypted to. Empty if they are not encrypted.
    - ``hosts``: the hosts that have files in config.tar or secrets.tar. None if that was not recorded.
    """

    schema: str = SCHEMA
    id: str
    cluster: str
    cluster_id: str
    kubernetes_uid: str = ""
    members: tuple[BackupMember, ...]
    etcd_version: str
    revision: int
    index: int
    term: int
    time: str
    reset_time: str = ""
    taken_by: str = ""
    source: str = ""
    request_id: str = ""
    compact_revision: int = 0
    hash: int | None = None
    keys: int | None = None
    encryption_keys: tuple[str, ...] | None = None
    recipients: tuple[str, ...] = ()
    files: tuple[BackupFile, ...] = ()
    hosts: tuple[BackupHost, ...] | None = None

    @property
    def has_secrets(self) -> bool:
        """Whether the backup has certificates and keys."""
        return any(file.role == "secrets" for file in self.files)

    @property
    def saved_hosts(self) -> tuple[BackupHost, ...]:
        """The hosts with files in the backup. Without a record, these are the hosts of the members that it reached."""
        if self.hosts is not None or len(self.files) <= 1:
            return self.hosts or ()
        return tuple(BackupHost(name=member.host, member=member.name) for member in self.members if member.host)

    @property
    def lacking(self) -> tuple[str, ...]:
        """The members, and the hosts without one, of whose files the backup lacks some or all."""
        complete = {host.member or host.name for host in self.saved_hosts if host.complete}
        names = [*(member.name for member in self.members), *(host.member or host.name for host in self.saved_hosts)]
        return tuple(name for name in dict.fromkeys(names) if name and name not in complete)

    @property
    def snapshot(self) -> BackupFile:
        """The file that contains the snapshot."""
        return next(file for file in self.files if file.role == "snapshot")

    @property
    def identity(self) -> ClusterIdentity:
        """The cluster that the backup was taken from."""
        return ClusterIdentity(
            cluster_ids=frozenset({parse_id(self.cluster_id)} - {0}),
            member_ids=frozenset({parse_id(member.id) for member in self.members} - {0}),
            peer_urls=frozenset(url for member in self.members for url in member.peer_urls),
            kubernetes_uid=self.kubernetes_uid,
        )

    def same_cluster(self, other: "Manifest") -> bool:
        """Return whether two backups are of one cluster, which may have been rebuilt in between."""
        return bool(self.identity.same_cluster(other.identity))


@dataclass(frozen=True, slots=True, kw_only=True)
class Verification:
    """The result of one check of a backup. A check that could not be carried out is not recorded.

    - ``method``: "restore" for a test restore in a temporary etcd, or "digest" if only stored bytes were hashed.
    - ``subject``: "spool" for the snapshot before its upload, or "store" for the stored files.
    - ``plain_sha256``: the snapshot that the result applies to.
    - ``compared``: the manifest fields that the restored data was compared with: "revision", "keys" and "hash".
    """

    schema: str = VERIFICATION_SCHEMA
    time: str
    seconds: float
    method: Literal["restore", "digest"]
    subject: Literal["spool", "store"]
    passed: bool
    plain_sha256: str
    problem: str = ""
    etcd_version: str = ""
    compared: tuple[str, ...] = ()


def timestamp(text: str) -> float:
    """Convert the time in a record to a Unix time. Raises ValueError if it is invalid or has no time zone."""
    moment = datetime.datetime.fromisoformat(text)
    if moment.tzinfo is None or not 1900 < moment.year < 9999:
        raise ValueError(f"invalid time {text!r}")
    return moment.timestamp()


def format_time(moment: float) -> str:
    """Convert a Unix time to the format of the records."""
    return f"{datetime.datetime.fromtimestamp(moment, datetime.UTC):%Y-%m-%dT%H:%M:%SZ}"
