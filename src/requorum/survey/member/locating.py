"""Find a host's member and its settings, from its deployment or else from its running process.

A member that is known only by its process can be checked and backed up, but no run can stop or start it.
A data dir that was only found by a search may be an old copy, so it is named to the operator, and not read.
"""

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.shell import shell_scripts
from requorum.deployments import hostfile, kinds, settings
from requorum.deployments.config import MemberConfig
from requorum.deployments.errors import DataOutOfReach
from requorum.deployments.systemd import observation
from requorum.deployments.systemd.values import Observation, UnitSpec
from requorum.deployments.values import Deployment
from requorum.deployments.wrappers import programs
from requorum.hosts.connection import Connection
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import helper
from requorum.inventory.inventory import Host
from requorum.survey.evidence.model import HostEvidence, MemberEvidence, Unknown
from requorum.survey.member import binaries as member_binaries
from requorum.survey.member import status

CLIENT_PORT = 2379
"""The port of the main cluster. A host may run other etcds, such as one for events or for Calico."""
MAX_PROCESSES = 8
MAX_DATA_DIRS = 4
MAX_LISTED = 32
SEARCH_SECONDS = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class Located:
    """A member's settings, with the deployment or else the ``process`` that they come from.

    ``problem`` says why the deployment is unknown. With neither, the member's files are out of reach.
    """

    config: MemberConfig
    deployment: Deployment | None = None
    process: Observation | None = None
    problem: str = ""

    def find_binaries(self, connection: Connection) -> Binaries | Unknown:
        """Return the member's binaries, or the reason why none were found."""
        if self.deployment:
            return member_binaries.find(connection, self.deployment, self.config)
        if self.process:
            return _find_binaries(connection, self.process)
        return _find_in(connection, [helper.BINARIES])


def locate(connection: Connection, host: Host) -> Located | None:
    """Return a host's member, or None if it has none. Raises RequorumError or OSError if its settings are unknown."""
    try:
        if deployment := kinds.find(connection, host.etcd):
            return Located(
                config=kinds.driver_for(deployment).read_config(connection, deployment), deployment=deployment
            )
    except Unreachable:
        raise
    except DataOutOfReach as err:
        return Located(config=err.config, problem=describe(err))
    except (RequorumError, OSError) as err:
        if running := _find_running(connection, host, describe(err)):
            return running
        raise
    return _find_running(connection, host, "no unit, static pod or container starts this etcd")


def describe(err: RequorumError | OSError) -> str:
    """Return the message of an error from :func:`locate`, with its hint."""
    if isinstance(err, RequorumError):
        return f"{err.message} ({err.advice.text})" if err.advice else err.message
    return str(err)


def _is_unspecified(host: Host) -> bool:
    """Return whether any etcd may be the host's member. An inventory that names one may mean a second cluster."""
    return host.etcd == UnitSpec()


def _find_running(connection: Connection, host: Host, problem: str) -> Located | None:
    """Return the only etcd on the host's standard client port, or None if there is none with readable settings."""
    if not _is_unspecified(host):
        return None
    script = shell_scripts.load("survey/member/scripts/list_host_etcds.sh")
    pids = [int(word) for word in programs.output_of(connection, "sh", "-c", script).split() if word.isdecimal()]
    found = []
    for pid in pids[:MAX_PROCESSES]:
        process = observation.from_process(connection, pid)
        config = _read_config(connection, process) if process else None
        if config and status.port_of(config.endpoint) == CLIENT_PORT:
            found.append(Located(config=config, process=process, problem=problem))
    return found[0] if len(found) == 1 else None


def _read_config(connection: Connection, observed: Observation) -> MemberConfig | None:
    """Return the settings of a process, or None if they are invalid or its data dir is not a path of the host."""
    values, source = dict(observed.values), f"process {observed.pid}"
    try:
        if path := values.get("config-file"):
            source = os.path.join(observed.directory, path)
            if not observation.is_host_path(connection, observed, source):
                return None
            values = settings.from_yaml(hostfile.read(connection, source), source)
        config = settings.member_config(settings.resolve_directories(values, observed.directory, source), source)
    except Unreachable:
        raise
    except (RequorumError, OSError):
        return None
    return config if observation.is_host_path(connection, observed, config.data_dir) else None


def _find_binaries(connection: Connection, observed: Observation) -> Binaries | Unknown:
    """Return the binaries next to the running etcd, or else those in the usual directories.

    They are run as root, and any user can start a process named etcd. So only root may be able to write to its
    directory.
    """
    own = f"/proc/{observed.pid}/root{os.path.dirname(observed.program)}"
    if observation.is_host_path(connection, observed, observed.program):
        own = os.path.dirname(observed.program)
    is_roots = programs.output_of(connection, "find", "-H", own, "-maxdepth", "0", "-uid", "0", "!", "-perm", "/022")
    return _find_in(connection, [*([own] if is_roots else []), *binaries.USUAL_DIRECTORIES])


def _find_in(connection: Connection, directories: list[str]) -> Binaries | Unknown:
    try:
        return connection.call(binaries.find, directories)
    except Unreachable:
        raise
    except RequorumError as err:
        return Unknown(code="failed", unknown=err.message)


def find_data_dirs(connection: Connection, host: Host) -> tuple[str, ...]:
    """Return the directories in the usual places that look like the data dir of the host's member."""
    return search_data_dirs(connection) if _is_unspecified(host) else ()


def search_data_dirs(connection: Connection) -> tuple[str, ...]:
    """Return the directories in the usual places that look like an etcd data dir."""
    script = shell_scripts.load("survey/member/scripts/find_data_dirs.sh")
    lines = programs.output_of(connection, "sh", "-c", script, "sh", str(SEARCH_SECONDS)).splitlines()
    found = {line.rsplit("/", 2)[0] for line in lines if line.startswith("/") and line.isprintable()}
    return tuple(sorted(found)[:MAX_DATA_DIRS])


def may_lack_a_host(members: Sequence[MemberEvidence]) -> bool:
    """Return whether a member was not found, or does not vote while another does, as after an unfinished join."""
    votes = [
        bool(member.known_live and member.known_live.leader and not member.known_live.learner) for member in members
    ]
    return not all(member.known_config for member in members) or (any(votes) and not all(votes))


def with_installed(connection: Connection, host: HostEvidence) -> HostEvidence:
    """Add a host's programs, installers and addresses, which decide how a lost member is brought back."""
    if host.unreachable:
        return host
    script = shell_scripts.load("survey/member/scripts/list_installed.sh")
    try:
        output = programs.output_of(connection, "sh", "-c", script)
    except (RequorumError, OSError):
        return host
    installed = re.findall(r"^[a-z-]{1,20}$", output, re.MULTILINE)
    addresses = re.findall(r"\binet6? ([0-9a-f.:]{2,45})", output)
    return replace(host, installed=tuple(installed[:MAX_LISTED]), addresses=tuple(addresses[:MAX_LISTED]))
