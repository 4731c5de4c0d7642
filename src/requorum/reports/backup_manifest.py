"""The records that describe a backup in a store, and their parsers.

Neither record is encrypted, so neither may contain a secret. Both are untrusted, because anyone who can write to a
store can edit them.
"""

import re
from dataclasses import dataclass, replace
from typing import Any, Literal, TypeVar

from requorum.base.serialization import decoding
from requorum.base.serialization.times import timestamp
from requorum.etcd.messages import BOOTSTRAP_TERM
from requorum.survey.evidence.cluster_identity import ClusterIdentity, parse_id

SCHEMA = "requorum/Backup/v1"
VERIFICATION_SCHEMA = "requorum/BackupVerification/v1"
T = TypeVar("T")

MAX_RECORD_BYTES = 1 << 20
_MAX_TEXT = 4096
_FILE_NAME = re.compile(r"(?!manifest\.json$|verified-)[A-Za-z0-9][A-Za-z0-9._-]{0,199}")
_SHA256 = re.compile("[0-9a-f]{64}")
_ETCD_ID = re.compile("[0-9a-f]{1,16}")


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
    - ``earlier_request``: the index and ID of the last request before entry ``index``, if that entry has none.
    - ``timeline``: the timeline that the writer found the cluster to be on. Empty if it did not compare them.
    - ``hash``: etcd's HashKV at ``revision``, which depends on ``compact_revision``. None if it is unknown.
    - ``keys``: the number of live keys at ``revision``. None if it is unknown.
    - ``encryption_keys``: the PROVIDER:NAME of each key that Kubernetes encrypted a value with. None if unknown.
    - ``recipients``: the public keys that the files are encrypted to. Empty if they are not encrypted.
    - ``hosts``: the hosts that have files in config.tar or secrets.tar. None if that was not recorded.
    - ``interim``: whether the archiver took it only to shorten a replay. Schedules and policies do not count it.
    - ``by_run``: whether the run that built the cluster took it, as soon as the cluster served.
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
    earlier_request: tuple[int, str] | None = None
    timeline: str = ""
    interim: bool = False
    by_run: bool = False

    @property
    def last_request(self) -> tuple[int, str]:
        """The index and ID of the snapshot's last request. The ID is empty if it is unknown."""
        return self.earlier_request or (self.index, self.request_id)

    def with_request(self, index: int, request_id: str) -> "Manifest":
        """Return a copy with this :attr:`last_request`."""
        if index == self.index:
            return replace(self, request_id=request_id)
        return replace(self, earlier_request=(index, request_id))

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

    def shares_addresses(self, other: "Manifest") -> bool:
        """Return whether two states share a cluster ID or a peer URL, as a wiped cluster does with its predecessor."""
        return bool(replace(self.identity, kubernetes_uid=None).same_cluster(other.identity))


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


def may_have_term(term: int, recorded: int) -> bool:
    """Return whether a backup's last entry may be of ``term``, if its manifest has the term ``recorded``.

    etcd 3.4 stores no term in its db, so the manifest has the member's, which can be later than the entry's. No member
    serves in the bootstrap term. An earlier requorum copied that one from a restored 3.4 db, so it shows nothing.
    """
    return term <= recorded or recorded == BOOTSTRAP_TERM


def parse_manifest(raw: bytes, backup_id: str | None = None) -> Manifest:
    """Parse a manifest, whose ID must be any ``backup_id``. Raises ValueError, whose message completes "the manifest"."""
    manifest = parse_record(raw, Manifest, SCHEMA)
    files = manifest.files
    numbers = [manifest.revision, manifest.index, manifest.term, manifest.hash or 0, manifest.keys or 0]
    numbers += [abs(manifest.compact_revision), *(size for file in files for size in (file.size, file.plain_size))]
    _require(
        ID=backup_id in (manifest.id, None),
        time=is_time(manifest.time) and (not manifest.reset_time or is_time(manifest.reset_time)),
        number=all(0 <= number < 1 << 63 for number in numbers),
        request=0 <= manifest.last_request[0] <= manifest.index,
        cluster_ID=not manifest.cluster_id or _ETCD_ID.fullmatch(manifest.cluster_id),
        member_ID=all(_ETCD_ID.fullmatch(member.id) for member in manifest.members),
        etcd_version=re.fullmatch(r"([0-9][0-9A-Za-z.+~_-]{0,63})?", manifest.etcd_version),
        file_list=[file.role for file in files].count("snapshot") == 1 and len({f.name for f in files}) == len(files),
        file_name=all(_FILE_NAME.fullmatch(file.name) for file in files),
        digest=all(_SHA256.fullmatch(digest) for file in files for digest in (file.sha256, file.plain_sha256)),
    )
    return manifest


def parse_verification(raw: bytes, manifest: Manifest) -> Verification:
    """Parse the record of a check of the snapshot in ``manifest``. Raises ValueError."""
    check = parse_record(raw, Verification, VERIFICATION_SCHEMA)
    _require(
        time=is_time(check.time),
        duration=0 <= check.seconds < 1e9,
        digest=check.plain_sha256 == manifest.snapshot.plain_sha256,
        result=not (check.passed and check.problem),
    )
    return check


def parse_record(raw: bytes, shape: type[T], schema: str) -> T:
    """Parse an untrusted record. Raises ValueError, whose message completes a sentence about it."""
    _require(size=len(raw) <= MAX_RECORD_BYTES)
    try:
        data = _sanitize(decoding.from_json(raw, dict))
        if data.get("schema") == schema:
            return decoding.from_builtins(data, shape)
    except decoding.ERRORS as err:
        raise ValueError(f"is damaged: {_sanitize(str(err)[:200])}") from err
    _require(schema=re.fullmatch(rf"{schema.rpartition('/')[0]}/v[0-9]{{1,3}}", str(data.get("schema"))))
    raise ValueError(f"has the format {data['schema']}, which needs a newer requorum")


def _sanitize(value: Any) -> Any:
    """Shorten text and replace its control characters. An odd name is no reason to reject a backup."""
    if isinstance(value, dict):
        return {key: _sanitize(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_sanitize(item) for item in value]
    if isinstance(value, str) and (len(value) > _MAX_TEXT or not value.isprintable()):
        return "".join(c if c.isprintable() else " " if c.isspace() else "\ufffd" for c in value[:_MAX_TEXT])
    return value


def is_time(text: str) -> bool:
    """Return whether a record's time is valid."""
    try:
        timestamp(text)
    except ValueError:
        return False
    return True


def _require(**valid: object) -> None:
    for name, is_valid in valid.items():
        if not is_valid:
            raise ValueError(f"is damaged: invalid {name.replace('_', ' ')}")
