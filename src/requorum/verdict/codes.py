"""Stable codes for the reasons in a verdict, each with its meaning.

Programs and tests read the codes; the text beside a code is for people and may be reworded. A released code keeps its
meaning. The empty code means that there is no such reason, or that a version without codes saved the value.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Generic, Literal, TypeVar

Code = TypeVar("Code", bound=str, covariant=True)


@dataclass(frozen=True)
class Reason(Generic[Code]):
    """A code for decisions and the sentence that explains it to people."""

    code: Code
    text: str


FindingCode = Literal[
    "",
    "host-unreachable",
    "host-not-inspected",
    "no-python",
    "clock-skew",
    "known-etcd-bugs",
    "minor-upgrade",
    "certificate-unreadable",
    "certificate-expired",
    "certificate-not-yet-valid",
    "certificate-expiring",
    "layout-obstacle",
    "fenced",
    "start-blocked",
    "process-holds-files",
    "alarm-active",
    "wal-missing",
    "wal-not-read",
    "wal-damaged",
    "wal-truncated",
    "db-missing",
    "db-not-read",
    "db-damaged",
    "disk-io-errors",
    "must-not-start",
    "db-ahead-of-wal",
    "db-contradicted",
    "data-diverged",
    "data-not-compared",
    "writes-not-confirmed",
    "torn-tail",
    "divergent-timeline",
    "wal-recreated",
    "disk-rolled-back",
    "same-disk",
    "copied-disk",
    "peer-url-changed",
    "member-removed",
    "learner",
    "other-cluster",
    "lone-member",
    "false-quorum",
    "live-data-differs",
    "commit-ahead",
    "revision-ahead",
    "db-ahead-of-repair",
    "snapshot-ahead",
    "snapshot-other-incarnation",
    "snapshot-other-cluster",
    "snapshot-unreadable",
    "snapshot-damaged",
    "snapshot-bad-checksum",
    "snapshot-no-checksum",
    "hazardous-setting",
    "unknown-flag",
    "ignored-setting",
    "unresolved-name",
    "quota-exceeded",
    "quota-nearly-full",
    "would-bootstrap",
    "member-dir-renamed",
    "open-files-displaced",
    "run-unfinished",
    "run-keeps-data",
    "data-moved",
    "leftover-ahead",
    "leftover-directory",
    "neighbor-cluster",
    "leftover-wal",
    "leftover-received-db",
    "leftover-db",
    "foreign-files",
    "leftovers-not-read",
    "server-log-not-read",
    "v2-keys",
    "shutdown-mismatch",
    "disks-swapped",
    "shutdown-covers-truncation",
    "shutdown-snapshot",
]
"""What a finding is about."""

FINDINGS: Final[Mapping[FindingCode, str]] = {
    "host-unreachable": "The host could not be reached.",
    "host-not-inspected": "The host answers, but its services could not be listed.",
    "no-python": "The host has no usable Python, so its db is not read in full.",
    "clock-skew": "The hosts' clocks differ enough to affect leases and certificates.",
    "known-etcd-bugs": "This etcd version has known bugs that affect data.",
    "minor-upgrade": "The next start would upgrade the data to a newer minor version of etcd.",
    "certificate-unreadable": "A TLS certificate cannot be read.",
    "certificate-expired": "A TLS certificate has expired.",
    "certificate-not-yet-valid": "A TLS certificate is not valid yet by its host's clock.",
    "certificate-expiring": "A TLS certificate expires soon.",
    "layout-obstacle": "The member's files cannot be moved aside where they are.",
    "fenced": "The member was fenced with `requorum fence` and cannot start.",
    "start-blocked": "Something other than its files keeps the member from running.",
    "process-holds-files": "A process that does not answer has the member's files open.",
    "alarm-active": "A db records an active etcd alarm.",
    "wal-missing": "The member has no usable WAL.",
    "wal-not-read": "The member's WAL could not be read.",
    "wal-damaged": "The member's WAL has damaged records.",
    "wal-truncated": "The last WAL file is shorter than etcd preallocates it.",
    "db-missing": "The member has no usable db.",
    "db-not-read": "The member's db could not be read.",
    "db-damaged": "The member's db has damaged pages.",
    "disk-io-errors": "The member's disk returns I/O errors.",
    "must-not-start": "The member must not be started on its current files.",
    "db-ahead-of-wal": "The db is ahead of its WAL, so etcd would skip new entries as already applied.",
    "db-contradicted": "The db contradicts its WAL, its own records or the other members.",
    "data-diverged": "The member's data differs from the majority's.",
    "data-not-compared": "The WAL shares no entry with the others, and the db could not be compared with theirs.",
    "writes-not-confirmed": "The member lags so far that the others show no trace of its newest writes.",
    "torn-tail": "The end of the WAL is damaged, but no quorum can have acknowledged those entries.",
    "divergent-timeline": "The WAL diverges from the timeline that the verdict follows.",
    "wal-recreated": "The WAL was re-created or restored, so it does not count toward the proof.",
    "disk-rolled-back": "The disk lacks entries that the member once had, so it does not count toward the proof.",
    "same-disk": "Two members use the same files.",
    "copied-disk": "The disk has another member's ID.",
    "peer-url-changed": "The member's configured peer URL differs from the one the cluster knows.",
    "member-removed": "The member was removed from the cluster.",
    "learner": "The member is a learner and does not vote.",
    "other-cluster": "The WAL belongs to another cluster.",
    "lone-member": "The only WAL left belongs to a one-member cluster, but more members are expected.",
    "false-quorum": "The running members lack writes that exist elsewhere, or may lack them.",
    "live-data-differs": "The running members contradict each other or their own disks.",
    "commit-ahead": "A server log or shutdown record shows a committed entry that no disk has.",
    "revision-ahead": "A revision was served that no disk or snapshot reaches.",
    "db-ahead-of-repair": "A db contains writes that etcd's own repair cut off its WAL.",
    "snapshot-ahead": "A snapshot is ahead of every disk.",
    "snapshot-other-incarnation": "A snapshot is ahead of the disks and is, or may be, from another incarnation of the cluster.",
    "snapshot-other-cluster": "A snapshot was taken from other members and is refused.",
    "snapshot-unreadable": "A snapshot cannot be read.",
    "snapshot-damaged": "A snapshot is too damaged to use.",
    "snapshot-bad-checksum": "A snapshot can be read, but its checksum is wrong.",
    "snapshot-no-checksum": "A snapshot is a plain copy of a db and may be incomplete.",
    "hazardous-setting": "A setting would do harm at the next start; the finding's name says which.",
    "unknown-flag": "etcd does not know a configured flag and would refuse to start.",
    "ignored-setting": "etcd does not know a configured variable or key and ignores it.",
    "unresolved-name": "A host name in the member's configuration does not resolve.",
    "quota-exceeded": "The db has reached its quota.",
    "quota-nearly-full": "The db is close to its quota.",
    "would-bootstrap": "The data dir is empty, and starting the member would bootstrap a new cluster.",
    "member-dir-renamed": "The `member` directory was renamed, so etcd would start empty.",
    "open-files-displaced": "A running etcd uses files that were moved or deleted.",
    "run-unfinished": "An unfinished run has set the member's data aside.",
    "run-keeps-data": "A finished run keeps data until `requorum cleanup`.",
    "data-moved": "The data dir is empty, but a leftover directory contains data.",
    "leftover-ahead": "A leftover directory contains more than the data dir.",
    "leftover-directory": "A leftover directory contains etcd data that is not ahead of the data dir.",
    "neighbor-cluster": "A nearby directory belongs to another cluster on the same host.",
    "leftover-wal": "etcd repaired the WAL and kept the original file.",
    "leftover-received-db": "The data dir contains a db that a leader sent.",
    "leftover-db": "A snapshot or a copy of a db is in or next to the data dir.",
    "foreign-files": "The data dir contains files that are not etcd's.",
    "leftovers-not-read": "Some files near the data dir could not be read.",
    "server-log-not-read": "etcd's server log could not be read, so it was not compared with the disk.",
    "v2-keys": "The cluster has v2 keys, which no db or snapshot contains.",
    "shutdown-mismatch": "The disk differs from the shutdown record.",
    "disks-swapped": "Members have each other's disks.",
    "shutdown-covers-truncation": "A WAL file is truncated, but every disk matches the shutdown record.",
    "shutdown-snapshot": "The cluster was shut down, and a snapshot was saved before that.",
}

RefusalCode = Literal[
    "",
    "auth-enabled",
    "open-files-displaced",
    "hazardous-setting",
    "unknown-flag",
    "version-mismatch",
]
"""Why a verdict may not be carried out."""

REFUSALS: Final[Mapping[RefusalCode, str]] = {
    "auth-enabled": "Authentication is enabled, so a recovery could not be verified.",
    "open-files-displaced": "Stopping a running etcd could lose files that were moved or deleted.",
    "hazardous-setting": "A setting would do harm at the next start.",
    "unknown-flag": "etcd does not know a configured flag and would refuse to start.",
    "version-mismatch": "The available binaries are of a minor version that must not open this data.",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal:
    """Why a verdict may not be carried out, and what to change."""

    code: RefusalCode = ""
    text: str = ""
    hint: str = ""
