"""Which of etcd's programs are at hand for a member: on its host, in its container, or in its image only."""

import os
from collections.abc import Sequence
from pathlib import Path

from requorum.deployments.config import MemberConfig
from requorum.deployments.values import Deployment
from requorum.errors import RequorumError, Unreachable
from requorum.etcd import binaries, versions
from requorum.etcd.binaries import Binaries
from requorum.evidence.model import MemberEvidence, Unknown
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, cri, processes


def find(connection: Connection, deployment: Deployment, config: MemberConfig) -> Binaries | Unknown:
    """etcd's programs on a host: beside the etcd that its unit runs, then on the usual path; of one that runs in a container,
    those in there, where the host has none."""
    own = [deployment.programs_in] if deployment.programs_in else []
    try:
        etcd_binaries = connection.call(binaries.find, [*own, *commands.PATH.split(":")])
        if deployment.image and not _fits(etcd_binaries, deployment):
            raise RequorumError(
                f"etcd in {etcd_binaries.folder} is {etcd_binaries.version}, that of its image {deployment.version}"
            )
        return etcd_binaries
    except Unreachable:
        raise
    except RequorumError as err:
        if deployment.image:
            return _tools_in_container(connection, deployment, config, err.message)
        return Unknown(code="failed", unknown=err.message)


def _fits(etcd_binaries: Binaries, deployment: Deployment) -> bool:
    return deployment.version.rpartition(".")[0] in ("", etcd_binaries.minor)


def _tools_in_container(
    connection: Connection, deployment: Deployment, config: MemberConfig, why: str
) -> Binaries | Unknown:
    """They are run from where the host sees the container's files: nothing is copied for a survey. Only of what holds the
    member's own files: any other container may call what it likes etcd."""
    for holder in connection.call(processes.holders_of, [Path(config.data_dir), Path(config.wal_dir)]):
        if os.path.basename(holder.command.split(" ")[0]) != "etcd":
            continue
        inside = [f"/proc/{holder.pid}/root{place}" for place in cri.IN_IMAGE]
        try:
            etcd_binaries = connection.call(binaries.find, inside, of_image=True)
        except RequorumError as err:
            why = err.message
            continue
        if _fits(etcd_binaries, deployment):
            return etcd_binaries
    return Unknown(code="skipped", unknown=f"{why}; they are taken out of the image {deployment.image}")


def version_of_images(members: Sequence[MemberEvidence]) -> str:
    """etcd's version by the images that it runs in, by what their dbs were last written with where no tag tells; empty where
    there are none."""
    inside = [member for member in members if member.known_deployment and member.known_deployment.image]
    named = [member.known_deployment.version for member in inside if member.known_deployment]
    written = [member.readable_db.cluster_version for member in inside if member.readable_db]
    known = [version for version in named if version] or [
        version for version in written if version and not version.startswith("3.0.")
    ]
    return max(known, key=versions.numbers, default="")
