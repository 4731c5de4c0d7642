"""Find the etcd binaries for a member, on its host or in its container."""

import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from requorum.base.errors import RequorumError, Unreachable
from requorum.deployments import units
from requorum.deployments.config import MemberConfig
from requorum.deployments.values import Deployment
from requorum.etcd import versions
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import commands, cri, processes
from requorum.survey.evidence.model import MemberEvidence, Unknown


def find(connection: Connection, deployment: Deployment, config: MemberConfig) -> Binaries | Unknown:
    """Return the etcd binaries for a member, or the reason why none were found.

    Search the directory of the deployment's own etcd first, then the standard path. If a containerized member has no
    matching binaries on its host, search its container.
    """
    try:
        etcd_binaries = batching.result_of(connection, search_of(deployment))
        if deployment.image and not _matches_image(etcd_binaries, deployment):
            raise RequorumError(
                f"etcd in {etcd_binaries.folder} is version {etcd_binaries.version}, but the member's container "
                f"image has version {deployment.version}"
            )
        return etcd_binaries
    except Unreachable:
        raise
    except RequorumError as err:
        if deployment.image:
            return _find_in_container(connection, deployment, config, err.message)
        return Unknown(code="failed", unknown=err.message)


def search_of(deployment: Deployment) -> "partial[Binaries]":
    """Return the call that searches a member's host for its binaries."""
    own_directories = [deployment.programs_in] if deployment.programs_in else []
    return partial(binaries.find, [*own_directories, *commands.PATH.split(":")], server=units.server_of(deployment))


def _matches_image(etcd_binaries: Binaries, deployment: Deployment) -> bool:
    return deployment.version.rpartition(".")[0] in ("", etcd_binaries.minor)


def _find_in_container(
    connection: Connection, deployment: Deployment, config: MemberConfig, reason: str
) -> Binaries | Unknown:
    """Find the etcd binaries in the member's running container through ``/proc``, without copying them.

    Only a process that has the member's files open is trusted, because any container can name a binary ``etcd``.
    """
    for holder in connection.call(processes.find_holders, [Path(config.data_dir), Path(config.wal_dir)]):
        own_directory, program = os.path.split(holder.command.split(" ")[0])
        if program != "etcd":
            continue
        inside = [own_directory] if own_directory.startswith("/") else []
        directories = [f"/proc/{holder.pid}/root{directory}" for directory in (*inside, *cri.IMAGE_BIN_DIRS)]
        try:
            etcd_binaries = connection.call(binaries.find, directories, of_image=True)
        except RequorumError as err:
            reason = err.message
            continue
        if _matches_image(etcd_binaries, deployment):
            return etcd_binaries
    return Unknown(
        code="skipped",
        unknown=f"{reason}; during recovery, requorum will extract the etcd binaries from the image {deployment.image}",
    )


def version_of_images(members: Sequence[MemberEvidence]) -> str:
    """Return the highest etcd version among containerized members, or an empty string if it is unknown.

    The version comes from the image tags. If no tag has one, it comes from the cluster version in the dbs.
    """
    containerized = [member for member in members if member.known_deployment and member.known_deployment.image]
    from_tags = [member.known_deployment.version for member in containerized if member.known_deployment]
    from_dbs = [member.readable_db.cluster_version for member in containerized if member.readable_db]
    candidates = [version for version in from_tags if version] or [
        version for version in from_dbs if version and not version.startswith("3.0.")
    ]
    return max(candidates, key=versions.parse, default="")
