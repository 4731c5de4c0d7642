"""The places where a survey looks for backups without being told to."""

import glob
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Literal

from requorum.inventory.inventory import Inventory
from requorum.survey.evidence.model import MemberEvidence
from requorum.survey.member import leftovers

Role = Literal["backup", "superseded", "rolled back"]
"""Why a file exists. A run or the operator replaced "superseded" data, and a rollback gave up "rolled back" data."""


@dataclass(frozen=True, slots=True)
class Place:
    """A file, directory or glob that may hold backups.

    ``work`` is the member's work directory if the place is inside it. Such files belong to this cluster, whatever
    members they list.
    """

    pattern: str
    role: Role = "backup"
    work: str = ""

    def run_of(self, path: str) -> str:
        """Return the ID of the run that left the file at ``path``, or an empty string."""
        run, slash, _ = path.removeprefix(f"{self.work}/").partition("/")
        return run if self.work and slash else ""


_KUBEASZ_CLUSTERS, _KUBEASZ_BACKUPS = "/etc/kubeasz/clusters/*", "backup/snapshot*.db"
PLACES = (
    Place("*/proven.db"),
    Place("*/before.db"),
    Place("*/shutdown.db"),
    Place("before-maintain.db"),
    Place("*/copy/member/snap/db"),
    Place("*/source.db", "superseded"),
    Place("*/chosen.db", "superseded"),
    Place("*/old/member/snap/*db", "superseded"),
    Place("*/rolled-back.db", "rolled back"),
    Place("*/rolled-back/member/snap/db", "rolled back"),
    # Kubespray, roles/etcd/handlers/backup.yml. The member directory next to the snapshot is a backup of the v2 store.
    Place("/var/backups/etcd-*/snapshot.db"),
    # kubeadm copies the data dir before it upgrades etcd.
    Place("/etc/kubernetes/tmp/kubeadm-backup-etcd*"),
    # KubeKey 3 and 4 install a timer without being asked, so their users may not know of these.
    Place("/var/backups/kube_etcd/etcd-*/snapshot.db"),
    Place("/var/lib/etcd-backup/**/snapshot.db"),
    # RKE1's recurring and named snapshots.
    Place("/opt/rke/etcd-snapshots"),
    Place(f"{_KUBEASZ_CLUSTERS}/{_KUBEASZ_BACKUPS}"),
)
"""Relative patterns apply to a member's work directories. Absolute ones apply unless etcd runs as a plain process."""


def around(member: MemberEvidence) -> Iterator[Place]:
    """Yield the places to search on a member's host, with absolute patterns."""
    for place in PLACES:
        if not place.pattern.startswith("/"):
            for work in _work_dirs(member):
                yield replace(place, pattern=f"{glob.escape(work)}/{place.pattern}", work=work)
        elif member.known_deployment is not None and member.known_deployment.supervised:
            yield place
    for job in member.known_around.backup_jobs if member.known_around else ():
        if not job.skipped:
            yield Place(job.pattern)
    for path in leftovers.dbs(member):
        if not leftovers.may_be_in_use(member, path):
            yield Place(path, "superseded")


def on_this_machine(inventory: Inventory) -> list[str]:
    """Return the patterns to search on the operator's machine. kubeasz keeps its backups next to its inventory."""
    if not any(host.etcd.supervised for host in inventory.hosts):
        return []
    directories = [_KUBEASZ_CLUSTERS]
    if inventory.path.is_file():  # with --hosts, the current directory could be anyone's
        directories.append(glob.escape(str(inventory.directory)))
    return [f"{directory}/{_KUBEASZ_BACKUPS}" for directory in directories]


def _work_dirs(member: MemberEvidence) -> list[str]:
    if (layout := member.known_place) is None:
        return []
    # Mounting or losing a disk changes which of the first two a run would use.
    return sorted({f"{layout.data_dir}.requorum", f"{layout.data_dir}/.requorum", layout.snap_work} - {""})


def separate_wal_dir(member: MemberEvidence, run: str, path: str) -> str:
    """Return where a run keeps the WAL of the db at ``path`` if the member has a separate WAL directory, or else ""."""
    tree = path.removesuffix("/member/snap/db")
    if run and tree != path and member.known_place and member.known_place.wal_apart:
        return f"{member.known_place.wal_work}/{run}/{tree.rpartition('/')[2]}-wal"
    return ""
