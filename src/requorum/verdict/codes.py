"""Stable codes for the reasons in a verdict, each with its meaning.

Programs and tests should rely on the codes, because messages may be reworded. The meaning of a released code never
changes. A code is empty if no reason applies, or if the verdict was saved before requorum had codes.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Generic, Literal, TypeVar

from requorum.base.messages.code_tables import codes_of
from requorum.base.messages.hint import Hint

Code = TypeVar("Code", bound=str, covariant=True)


@dataclass(frozen=True)
class Reason(Generic[Code]):
    """A stable code for program logic, paired with a human-readable explanation."""

    code: Code
    text: str

    def __str__(self) -> str:
        return self.text


def text_of(reason: Reason[str] | None) -> str:
    """Return the reason's text, or an empty string if ``reason`` is None."""
    return reason.text if reason else ""


FINDINGS: Mapping[str, str] = {
    "host-unreachable": "The host could not be reached.",
    "host-not-inspected": "The host responds, but its services could not be listed.",
    "no-python": "The host has no usable Python, so the member's db can be fully checked only during a recovery.",
    "clock-skew": "The hosts' clocks differ enough to affect leases and certificates.",
    "known-etcd-bugs": "This etcd version has known bugs that affect data.",
    "minor-upgrade": "The next start would upgrade the data to a newer minor version of etcd.",
    "certificate-unreadable": "A TLS certificate cannot be read.",
    "certificate-expired": "A TLS certificate has expired.",
    "certificate-not-yet-valid": "A TLS certificate is not yet valid according to its host's clock.",
    "certificate-expiring": "A TLS certificate expires soon.",
    "layout-obstacle": "The disk layout prevents the member's files from being set aside.",
    "fenced": "The member was fenced with `requorum fence` and cannot start.",
    "start-blocked": "The member's supervisor reports why etcd is not running.",
    "volume-not-mounted": "The member's data belongs on a volume that is not mounted.",
    "files-hidden-by-mount": "A volume was mounted over the files of a running etcd.",
    "address-not-local": "etcd is configured with an address that its host does not have.",
    "port-in-use": "Another process listens on one of etcd's ports.",
    "peer-unreachable": "A member's host cannot connect to another member's peer URL.",
    "certificate-name-mismatch": "A TLS certificate lacks a name or address that the member is reached at.",
    "certificate-untrusted": "Another member's CA did not sign this member's peer certificate.",
    "kubernetes-certificate-expired": "A certificate of the Kubernetes control plane has expired.",
    "kubelet-certificate-expired": "kubelet's client certificate has expired.",
    "path-denied": "The user that etcd runs as cannot enter a parent directory, or cannot read a TLS file.",
    "proxy-dir": "The data dir has a `proxy` directory, with which etcd does not start as a member.",
    "disk-full": "The member's file system has too little free space for etcd to start.",
    "no-inodes": "The member's file system has too few free inodes for etcd to start.",
    "start-not-checked": "The start checks could not be made on the member's host.",
    "settings-not-in-effect": "etcd was started before its unit's settings were written, and listens on other URLs.",
    "first-start-interrupted": "etcd was cut off while it created its db, and no member has any data.",
    "unfamiliar-volume": "The data dir's volume has no etcd data, and etcd seems never to have run on it.",
    "swap-enabled": "Swap is on, and kubelet is configured to exit if it is.",
    "cgroup-driver-mismatch": "kubelet and the container runtime use different cgroup drivers.",
    "kubelet-down": "kubelet is not running, so it cannot start etcd's static pod.",
    "runtime-down": "The container runtime or engine is not running.",
    "runtime-db-damaged": "One of containerd's own dbs is damaged.",
    "runtime-file-damaged": "containerd's configuration has been lost.",
    "runtime-cri-disabled": "containerd's configuration disables the plugin that kubelet talks to.",
    "kubelet-state-damaged": "A checkpoint of kubelet, or its self-signed serving certificate, is damaged.",
    "kubelet-certificate-damaged": "kubelet's client certificate is empty or cut short.",
    "kubelet-file-damaged": "kubelet's configuration, kubeconfig or client CA is empty or cut short.",
    "resolver-missing": "The file that kubelet's resolvConf names does not exist.",
    "sysctl-rejected": "A kernel setting differs from the value that kubelet requires with protectKernelDefaults.",
    "image-damaged": "A static pod's image is missing, or its unpacked program is damaged.",
    "manifest-damaged": "The manifest of etcd or of a control plane pod is empty or filled with zeros.",
    "control-plane-file-damaged": "A certificate, key or kubeconfig of a stopped control plane pod is damaged or missing.",
    "node-name-changed": "kubelet's node name has changed, as after a new host name.",
    "node-daemon-down": "kubelet or the container runtime is not running on a host where etcd does not need them.",
    "control-plane-pod-down": "A control plane pod is not running, or the API server is not ready, although etcd serves.",
    "api-endpoint-unresolved": "The host name in kubelet's kubeconfig does not resolve, or has a dead address in /etc/hosts.",
    "api-endpoint-down": "The API server cannot be used at the address in kubelet's kubeconfig.",
    "node-not-ready": "A control plane host's own Node is missing or not Ready.",
    "module-missing": "A kernel module that the network plugin needs was not loaded at boot.",
    "links-not-examined": "Some links between a host's container runtime and its Node were not examined.",
    "oom-killed": "etcd was last killed for lack of memory.",
    "start-timed-out": "etcd was last stopped because its start took too long.",
    "probe-killed": "etcd was last stopped because a liveness or startup probe failed.",
    "restart-loop": "etcd keeps restarting.",
    "etcd-failed": "etcd last exited with an error, or was killed.",
    "process-holds-files": "A process has the member's files open but does not respond to status requests.",
    "alarm-active": "A db records an active etcd alarm.",
    "wal-missing": "The member has no usable WAL.",
    "wal-not-read": "The member's WAL could not be read.",
    "wal-damaged": "The member's WAL has damaged records.",
    "wal-truncated": "The last WAL file is shorter than the size that etcd preallocates.",
    "db-missing": "The member has no usable db.",
    "db-not-read": "The member's db could not be read.",
    "db-damaged": "The member's db has damaged pages.",
    "disk-io-errors": "The member's disk returns I/O errors.",
    "must-not-start": "The member must not be started with its current data files.",
    "db-ahead-of-wal": "The db is ahead of its WAL, so etcd would skip new entries as already applied.",
    "db-contradicted": "The db is internally inconsistent, or contradicts its WAL or the other members.",
    "data-diverged": "The member's data differs from the majority's.",
    "db-revision-untrusted": "A db seems to be ahead of the running members, but its revision may be wrong.",
    "data-not-compared": "The WAL shares no entry with the other members' WALs, and the dbs could not be compared.",
    "writes-not-confirmed": (
        "A lagging member's newest writes were not found on the other members. Either the keys were changed or "
        "deleted later, or the other members' disks were reverted to an older state."
    ),
    "torn-tail": "The last WAL entries are damaged, but they never reached a quorum and so were never acknowledged.",
    "divergent-timeline": "The WAL diverges from the timeline that the verdict is based on.",
    "wal-recreated": "The WAL was re-created or restored, so it cannot show which writes were acknowledged.",
    "disk-rolled-back": "The disk lacks entries that the member once had, so it is not a reliable record of acknowledged writes.",
    "same-disk": "Two members use the same files.",
    "copied-disk": "The disk has another member's ID.",
    "peer-url-changed": "The member's configured peer URL differs from the one in the cluster's member list.",
    "member-removed": "The member was removed from the cluster.",
    "learner": "The member is a learner and does not vote.",
    "other-cluster": "The WAL belongs to another cluster.",
    "lone-member": "The remaining WAL data belongs to a one-member cluster, but more members are expected.",
    "false-quorum": "Some writes that exist elsewhere are, or may be, missing from the running members.",
    "cluster-empty": "The cluster serves no data, but a record shows that it had some.",
    "live-data-differs": "The running members' data is inconsistent, either between members or with their own disks.",
    "commit-ahead": "A server log or shutdown record shows that an entry was committed, but no disk has that entry.",
    "revision-ahead": "The cluster once served a higher revision than any disk or snapshot contains.",
    "db-ahead-of-repair": "A db contains writes that etcd's automatic repair truncated from the WAL.",
    "snapshot-ahead": "A snapshot has newer data than every member's disk.",
    "snapshot-unconfirmed": (
        "A snapshot has writes that are missing from every member's db. A disk was wiped or reverted to an "
        "older state, so the WALs may also lack those writes."
    ),
    "snapshot-other-incarnation": (
        "A snapshot's history differs, or may differ, from that of the members' disks because the cluster was "
        "restored or re-created."
    ),
    "snapshot-superseded": "A snapshot appears to predate a restore, and another snapshot to follow that restore.",
    "snapshot-not-replayed": "The WAL cannot be replayed to its end onto a snapshot, because of a gap or a mismatch.",
    "snapshot-other-cluster": "A snapshot was rejected because it is from a cluster with different members.",
    "snapshot-unreadable": "A snapshot cannot be read.",
    "snapshot-repaired": "A backup was altered in transfer. Undoing the change on a copy made its checksum match.",
    "archive-several-backups": "An archive contains several snapshots or data dirs.",
    "archive-entry-skipped": "An archive entry that may be a backup could not be opened.",
    "store-not-read": "A backup store could not be read.",
    "wal-archive-gap": "An object of the WAL archive is missing or damaged, so its replay ends early.",
    "wal-archive-not-read": "The WAL archive could not be opened, and may have newer writes.",
    "objects-unsigned": "A store has objects without a valid signature. They are used only if you name them.",
    "backup-skipped": "A stored backup has an unreadable manifest.",
    "timelines-undecided": "Several timelines of the cluster may be alive, because no move is recorded between them.",
    "cluster-moved": "The cluster was restored on other hosts, which replace these.",
    "backup-other-cluster": "Stored backups are not used, because they have another name or other peer URLs.",
    "backup-not-on-disks": "A stored backup has writes that the disks lack. The disks were reverted or wiped.",
    "snapshot-damaged": "A snapshot is damaged, so only a salvage can use it.",
    "snapshot-bad-checksum": "A snapshot can be read, but its checksum is wrong.",
    "snapshot-no-checksum": "A snapshot is a plain copy of a db and may be incomplete.",
    "hazardous-setting": "A setting makes it unsafe to start or restart etcd. The finding's `name` field identifies the problem.",
    "unknown-flag": "etcd does not recognize a configured flag and would refuse to start.",
    "ignored-setting": "etcd ignores an environment variable or configuration key that it does not recognize.",
    "unresolved-name": "A host name in the member's configuration does not resolve.",
    "quota-exceeded": "The db has reached its quota.",
    "quota-nearly-full": "The db is close to its quota.",
    "would-bootstrap": "The data dir is empty, and starting the member would bootstrap a new cluster.",
    "member-dir-renamed": "The `member` directory was renamed, so etcd would start without its data.",
    "open-files-displaced": "A running etcd uses files that were moved or deleted.",
    "run-unfinished": "A recovery, replacement or rollback has not finished.",
    "writes-rolled-back": "A rollback set aside writes that no available recovery source contains.",
    "run-keeps-data": "A finished run has set data aside. The data stays on disk until you run `requorum cleanup RUN`.",
    "data-moved": "The data dir is empty, but a leftover directory contains data.",
    "other-unit-has-data": "A stopped and disabled etcd unit may have the cluster's data, while another unit is in use.",
    "leftover-ahead": "A leftover directory has newer etcd data than the data dir.",
    "leftover-directory": "A leftover directory contains etcd data that is no newer than the data in the data dir.",
    "neighbor-cluster": "A directory near the data dir belongs to another cluster on the same host.",
    "leftover-wal": "etcd repaired the WAL and kept the original file.",
    "leftover-received-db": "The data dir contains a db snapshot received from a leader.",
    "leftover-db": "A snapshot or a copy of a db was found inside the data dir or next to it.",
    "stray-wal": "The data dir has WAL files that are not part of the member's WAL.",
    "foreign-files": "The data dir contains files that do not belong to etcd.",
    "leftovers-not-read": (
        "Some files in or next to the data dir could not be read, so they were not checked for recoverable data."
    ),
    "server-log-not-read": "etcd's server log could not be read, so it was not checked for signs of lost writes.",
    "v2-keys": "The cluster has v2 keys. These are not stored in any db or snapshot.",
    "v2-data-rejected": "The member has v2 API requests or keys, on which etcd 3.6 and later do not start.",
    "files-denied": "The user that etcd runs as cannot use the member's files.",
    "stale-members": "etcd lists former members that are not in raft's configuration (etcd#20967).",
    "shutdown-mismatch": "The member's data differs from what `requorum shutdown` recorded.",
    "disks-swapped": "Disks were swapped between members.",
    "shutdown-covers-truncation": (
        "A WAL file is shorter than etcd's preallocated size, but every disk still has the data recorded at shutdown."
    ),
    "shutdown-snapshot": "A snapshot was saved before the cluster was shut down.",
    "members-not-compared": "The data of the running members could not be compared.",
    "member-behind": "A member is lagging behind the others in applying raft entries.",
    "places-searched": "No recovery source was found. The finding lists the places that were searched for backups.",
    "backup-job-skipped": "A cron job or timer may save snapshots to a place that was not searched.",
    "member-unmanaged": "The member's settings were read from its process. requorum does not know how to stop or start it.",
    "data-dir-found": "The member's settings are unknown, and a directory on its host looks like etcd's data dir.",
    "member-not-examined": "The member's etcd is running, but could not be queried. It may be serving.",
    "member-not-serving": "The cluster has quorum, but some members are not serving.",
    "shut-down": "The cluster was shut down and has not been started since.",
    "quorum-lost": "No quorum is serving.",
    "quorum-unknown": "Too few members could be inspected to tell whether a quorum is serving.",
    "quorum-in-doubt": "Members are serving, but the survey found signs that their data may be wrong or incomplete.",
    "stopped-disk-ahead": "A stopped member's disk has, or may have, writes that the running cluster lacks.",
    "initial-cluster-state-new": "`initial-cluster-state` is `new`, so a wiped member could bootstrap an empty cluster.",
    "restart-would-fail": "The member is running but would fail to restart.",
    "no-space": "The host lacks the free space that a recovery needs.",
    "layout-unknown": "The member's directories cannot be inspected.",
    "binaries-missing": "No usable etcd binaries are available for the member.",
    "config-changed": "The member's configuration has changed since it started.",
    "no-revision-bump": "No longer reported: requorum bumps the revision on every etcd version.",
    "quorum-margin": "The number of additional voter failures that the cluster can tolerate.",
    "member-unstarted": "A member was added and has never started.",
    "unlisted-member": "The member IDs are inconsistent between a running etcd process, its files and the cluster's member list.",
    "nodes-cordoned": "Nodes are still cordoned from a shutdown.",
    "last-shutdown": "The time of the last `requorum shutdown`, if one is recorded.",
    "last-backup": "The time of the last backup, if any.",
    "backup-overdue": "Backups are configured, but no recent one that passed a test restore was found.",
    "backup-settings-invalid": "The inventory's backup settings are invalid.",
    "backup-store-unreadable": "A backup store failed, or did not respond to the check in time.",
    "wal-archive-lag": "The time before which the WAL archive has every write.",
    "backup-would-fail": "The next backup of this cluster would be refused, or could not be stored.",
    "cluster-diverged": "The serving cluster does not continue its stored backups. It was wiped, reverted or restored.",
    "wal-archive-other-key": "The last shipment of the WAL archive is encrypted to other keys than the inventory has.",
    "wal-archive-stalled": "A WAL archive is configured, but a store has received no shipment for two intervals.",
    "backup-key-untried": "No private key has opened a stored backup that has the newest one's recipients.",
    "backups-gone": "The backups that this machine saw in a store have disappeared.",
    "backup-store-behind": "A store lacks a recent verified backup, although another store has one.",
    "backups-ignored": "Backups were not counted, because they are dated in the future or may be of another cluster.",
    "db-growth": "At its current rate of growth the db will reach its quota.",
    "host-suspended": "The host was, or may have been, suspended or paused.",
    "power-run-unfinished": "A shutdown or startup has not finished.",
    "fence-left": "etcd, kubelet or the control plane is fenced by a run that is no longer active.",
    "lock-left": "A member's lock is unreadable or was left by a run that has ended.",
    "ups-misconfigured": "The UPS hook is not set up correctly, so it would not shut this cluster down during a power failure.",
    "hook-misconfigured": "The program of a hook that runs on this machine was not found.",
    "cron-misconfigured": "A job in the user's crontab would not find the requorum executable.",
    "data-in-memory": "The member's data dir or WAL is on a tmpfs or ramfs, and does not survive a reboot.",
    "probe-failed": "A check could not be performed. The message gives the reason.",
    "lesser-etcd-bug": (
        "This etcd version has a known low-severity bug. Either the bug affects only one member, or Kubernetes "
        "does not trigger it."
    ),
    "images-at-risk": "The container runtime may delete its images after a power cut.",
    "state-dir-unwritable": "A run would be unable to write its journal on this machine.",
    "not-root": "Stopping the host's systemd units requires root.",
    "sudo-unresolved": "sudo cannot resolve the host's own name, so each sudo call may wait for DNS.",
    "slow-crc": "The host's Python has no fast CRC-32C library, so its WAL takes much longer to read.",
    "settings-unusable": "The member's configuration is unreadable, cannot be changed, or cannot be used to start etcd.",
    "data-not-recoverable": "In its current state, the member's data is unreadable, cannot be moved, or cannot be recovered.",
    "certificate-problem": "A TLS certificate is unreadable, expired, about to expire or not valid yet.",
    "image-missing": "A container image is missing, or the container runtime cannot be queried.",
    "disk-pressure": "kubelet may delete images because the disk is nearly full.",
    "member-not-surveyed": "A voting member is missing from the inventory, or none of the members were checked.",
    "auth-enabled": "Authentication is enabled, and the credentials are missing, wrong or could not be checked.",
    "no-control-plane": "The inventory names no control-plane host.",
    "hosts-not-checked": "Some hosts were not checked because the operator declared them powered off.",
    "backup-unusable": "A backup in the inventory or in a store cannot be used for recovery.",
}
FindingCode = codes_of(FINDINGS, "")
"""The stable code that identifies the type of a finding."""

CauseCode = codes_of(FINDINGS, "", "stopped", "unknown")
"""Why members are down: a finding's code, "stopped" if nothing failed, or "unknown" if no check explains a failure."""


REFUSALS: Mapping[str, str] = {
    "auth-enabled": "Authentication is enabled. This code appears only in reports saved by earlier versions.",
    "distribution-managed": "k3s, RKE2 or k0s runs this etcd, so it must be restored with that distribution's own tools.",
    "open-files-displaced": "Files that etcd still has open were moved or deleted. Stopping etcd could lose them.",
    "hazardous-setting": "A setting makes it unsafe to start etcd.",
    "unknown-flag": "etcd does not recognize a configured flag and would refuse to start.",
    "version-mismatch": "The minor version of the available etcd binaries is incompatible with the data.",
    "files-denied": "The user that etcd runs as cannot use a member's files.",
}
RefusalCode = codes_of(REFUSALS, "")
"""The reason why requorum refuses to act on a verdict."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal:
    """The reason why requorum refuses to act on a verdict, with a hint on how to fix it."""

    code: RefusalCode = ""
    text: str = ""
    hint: str | Hint = ""


DOUBTS: Mapping[str, str] = {
    "no-voter-set": "No WAL or db shows which members vote.",
    "too-few-wals": "Too few voters' WALs were read to the end, so there is no proof that they contain every acknowledged write.",
    "only-set-aside-data": "Only data that a distribution set aside remains, so any later writes are unknown.",
    "no-wal": "No WAL remains, so any writes made after the dbs were saved are unknown.",
    "no-disk": "No member's disk remains, so any writes made after the snapshot are unknown.",
    "disks-empty": "The disks have no data, so they cannot show how many writes the cluster had.",
    "committed-on-other-timeline": "An entry was committed, but some voters that must have stored it now have "
    "WALs from a different timeline.",
    "applied-beyond-wals": (
        "Too few WALs still contain entries that a db has applied. A quorum must have stored those entries at some "
        "point."
    ),
    "commit-beyond-wals": "A WAL records an entry as committed, but every WAL ends before that entry.",
    "commit-ahead": "A server log, shutdown record or damaged db shows a committed entry that no usable file has.",
    "removed-member-ahead": "The db of a removed member has a higher revision than any remaining member.",
    "revision-ahead": "The cluster once served a higher revision than any disk or snapshot contains.",
    "forced-member": (
        "A member was started with `--force-new-cluster`. It may have discarded writes, or acknowledged new "
        "writes without the other members."
    ),
    "quorum-rolled-back": (
        "The cluster kept running after being reverted or restored to an older state. A member appears to be "
        "lagging, but it has writes that the others lost."
    ),
    "deletion-unchecked": "etcd may have applied a deletion without a permission check, so a replay may differ.",
    "data-diverged": "Members applied the same WAL with different results.",
    "restored-alone": "One member was restored from a snapshot, and the other members lack that snapshot's data.",
    "restored-member-joined": (
        "A member ran in the cluster after its data was restored or copied. It may have acknowledged writes "
        "that the other members lack."
    ),
    "other-timeline-unreadable": "A WAL that has diverged, or belongs to another cluster, cannot be read to the end.",
    "data-before-restore": "A leftover directory or WAL file predates a restore and may have writes that the members lack.",
    "db-ahead-of-repair": "A db contains writes that etcd's automatic repair truncated from the WAL.",
    "db-beyond-wals": "A member without a WAL has a db that differs from the other members' dbs and is ahead of all their WALs.",
    "db-other-incarnation": (
        "The history of a db differs, or may differ, from that of the WALs because the cluster was restored or "
        "re-created."
    ),
    "db-contradicted": "The db chosen for the rebuild is internally inconsistent, or contradicts its WAL or the other members.",
    "db-altered": "The db chosen for the rebuild has a key-value record that does not match the WAL.",
    "db-salvaged": "The db chosen for the rebuild was salvaged from a damaged file, or a salvaged db is ahead of it.",
    "merge-unproven": "An entry missing from one WAL was taken from another member's WAL. It may differ from the original entry.",
    "snapshot-ahead": "A snapshot has newer data than every member's disk.",
    "snapshot-unconfirmed": (
        "A snapshot has writes that are missing from every member's db. A disk was wiped or reverted to an "
        "older state, so the WALs may also lack those writes."
    ),
    "snapshot-other-incarnation": (
        "The snapshot's history differs, or may differ, from that of the disks because the cluster was "
        "restored or re-created."
    ),
    "snapshot-superseded": "A snapshot appears to predate a restore, and another snapshot to follow that restore.",
    "replay-unproven": "There is only indirect evidence that the snapshot and the WAL share a timeline.",
    "replay-unconfirmed": "The snapshot and the WAL agree only on IDs, index and term, which a restore can reuse.",
    "wal-copy-ahead": "A WAL in set-aside data or in a backup is ahead of every member's WAL.",
    "snapshot-bad-checksum": "The snapshot's checksum is wrong.",
    "snapshot-no-checksum": "The snapshot is a plain copy of a db and may be incomplete.",
    "not-counted": ("This source uses an excluded disk, such as a disk from another cluster or from a removed member."),
    "ambiguous": "It is unclear which cluster, timeline or version of the data to recover.",
    "cross-check-disagrees": "An independent check found more lost writes than were first calculated.",
}
DoubtCode = codes_of(DOUBTS, "")
"""The reason why the number of lost writes is unproven or has no known upper bound."""

Doubt = Reason[DoubtCode]


EXCLUSIONS: Mapping[str, str] = {
    "re-bootstrapped": "The WAL contains only its bootstrap entries, while other WALs contain more.",
    "rejoined": (
        "The member rejoined after its disk was wiped. It is one of the initial members, but its WAL was "
        "created after term 1."
    ),
    "restored": "This member's data was restored from a snapshot, but the other members' data was not.",
    "db-not-from-wal": "The member's db cannot be the result of applying this WAL's entries.",
    "copied-disk": "Two disks have the same member ID.",
    "unsafe-no-fsync": "The member runs with `unsafe-no-fsync`.",
    "copy-ahead": "Another member's disk has this member's ID and a more up-to-date WAL.",
    "leftover-ahead": "A leftover directory contains a longer copy of this WAL.",
    "contradicts-quorum": (
        "The WAL lacks entries that a quorum must have stored, or it contradicts the result of a leader election."
    ),
}
ExcludedCode = codes_of(EXCLUSIONS, "")
"""The reason why a WAL cannot be used to prove that no acknowledged write is missing."""


LEFT_BEHIND: Mapping[str, str] = {
    "read-only": "The file system is read-only.",
    "wal-unreadable": "The WAL is missing or cannot be read.",
    "db-unreadable": "The db is missing or cannot be read.",
    "db-damaged": "The db has damaged pages.",
    "db-revision-gaps": "The db has gaps in its sequence of revisions.",
    "wal-damaged": "The WAL has a damaged record.",
    "db-ahead-of-wal": "The db is ahead of its WAL, so etcd would skip new entries as already applied.",
    "wal-refused": "etcd would refuse to start from this WAL. The message gives the reason.",
    "acknowledged-entries-lost": "The disk lacks entries that the member acknowledged, so etcd would panic.",
    "index-mismatch": "The db's consistent index does not match its data.",
    "index-drift": "The db lacks writes that its consistent index marks as applied (etcd#13766).",
    "copied-disk": "The disk has another member's ID.",
    "member-removed": "The member was removed from the cluster.",
    "db-contradicted": "The db is internally inconsistent, or contradicts its WAL or the other members.",
    "data-diverged": "The member's data differs from the majority's.",
    "not-counted": "The disk was excluded, for example because it belongs to another cluster or a removed member.",
}
LeftBehindCode = codes_of(LEFT_BEHIND, "")
"""The reason why a member is not started on its existing files."""


NO_START: Mapping[str, str] = {
    "no-member-fit": "No member can start.",
    "no-voter-set": "The voting members cannot be determined from any WAL.",
    "no-quorum": "Too few voters can start to form a quorum.",
    "peer-urls-changed": "The members would try to reach each other at outdated peer URLs.",
    "newest-wal-unfit": "The member with the most up-to-date WAL cannot start.",
    "damaged-beyond-end": "One WAL continues past the end of the others, and its extra part has damaged entries.",
    "no-electable-voter": "Of the members that can start, none is listed as a voter in its own WAL.",
    "learner-ahead": "The newest entries exist only on a member that cannot become leader, such as a learner.",
    "election-unsafe": "The membership was changing, and members that lack the newest writes could elect a leader.",
    "commit-beyond-wals": "A committed entry is missing from the WALs of all startable members.",
    "unproven": "requorum cannot prove that the disks contain every acknowledged write.",
    "writes-elsewhere": "Starting as is would lose writes that are on another timeline or in a leftover directory.",
    "snapshot-ahead": "A snapshot has newer data than every member's disk.",
    "snapshot-unconfirmed": (
        "A snapshot has writes that are missing from every member's db. A disk was wiped or reverted to an "
        "older state, so the WALs may also lack those writes."
    ),
    "revision-ahead": "The cluster once served a higher revision than any disk or snapshot contains.",
}
NoStartCode = codes_of(NO_START, "")
"""The reason why the cluster cannot be started as is."""

RuleCode = Literal[
    "",
    "clusters-equal",
    "minority-cluster-ahead",
    "lone-member",
    "only-uncounted-disks",
    "other-cluster-running",
    "running-on-shared-disk",
    "disk-ahead-of-live",
    "disk-may-be-ahead-of-live",
    "live-cluster-forced",
    "snapshot-ahead-of-live",
    "seen-revision-ahead-of-live",
    "live-db-contradicts-wal",
    "live-db-damaged",
    "live-data-differs",
    "two-clusters-running",
    "live-at-risk",
    "healthy",
    "quorum-running",
    "leader-without-quorum",
    "members-not-examined",
    "data-tie",
    "given-snapshot-unverified",
    "stored-backup-conflicts",
    "restored-on-one-member",
    "lagging-disk-diverged",
    "db-other-incarnation",
    "altered-db-ahead",
    "data-moved",
    "volume-not-mounted",
    "restore-dropped-writes",
    "snapshots-diverge",
    "replay-unconfirmed",
    "newest-timeline-has-no-db",
    "timelines-diverge",
    "salvage-incomplete",
    "only-empty-data",
    "start-as-is",
    "rebuild",
    "nothing-usable",
    "disks-not-read",
    "data-set-aside",
    "leftovers-not-read",
    "db-not-salvaged",
    "start-cross-check-failed",
    "rebuild-cross-check-failed",
]
"""The code of a rule. :data:`requorum.verdict.rules.RULES` describes each rule."""
