"""Start a backup's manifest with what identifies the live cluster."""

import base64
import datetime
import os
from collections.abc import Sequence

from requorum.base.serialization.times import format_time
from requorum.features.backups import catalog
from requorum.features.backups.commands.members import Member, asking
from requorum.reports.backup_manifest import BackupMember, Manifest
from requorum.survey.evidence.model import Peer
from requorum.survey.kubernetes import cluster_uid
from requorum.survey.member import status


def list_peers(source: Member) -> tuple[Peer, ...]:
    """Return the cluster's member list."""
    with asking(source.client, "list the members"):
        return status.peers_of(source.client.json(["member", "list"]))


def catch_up(member: Member) -> tuple[int, str]:
    """Wait until a member has every committed write, using a linearizable read.

    Return its revision, and the UID of the kube-system namespace or an empty string.
    """
    with asking(member.client, "confirm that it has every committed write"):
        response = member.client.json(["get", cluster_uid.KEY])
        value = b"".join(base64.b64decode(pair.get("value", "")) for pair in response.get("kvs", ()))
        return int(response["header"]["revision"]), parse_uid(value)


def parse_uid(value: bytes) -> str:
    """Return the UID of a stored Kubernetes object, or an empty string if it is encrypted or malformed."""
    return cluster_uid.parse(value)


def draft(
    cluster: str, source: Member, peers: Sequence[Peer], running: Sequence[Member], recipients: Sequence[str]
) -> Manifest:
    """Return the manifest for a snapshot that starts now. Its revision, index and term are only lower bounds."""
    revision, uid = catch_up(source)
    hosts = {member.id: member.client.host.name for member in running}
    now = datetime.datetime.now(datetime.UTC)
    return Manifest(
        id=catalog.new_id(now),
        cluster=cluster,
        cluster_id=f"{source.cluster_id:x}",
        kubernetes_uid=uid,
        members=tuple(
            BackupMember(
                name=peer.name,
                id=f"{peer.id:x}",
                host=hosts.get(peer.id, ""),
                peer_urls=peer.peer_urls,
                learner=peer.learner,
            )
            for peer in sorted(peers, key=lambda peer: peer.name)
        ),
        etcd_version=source.version,
        revision=revision,
        index=source.applied,
        term=source.term,
        time=format_time(now.timestamp()),
        taken_by=os.uname().nodename,
        source=source.name,
        recipients=tuple(recipients),
    )
