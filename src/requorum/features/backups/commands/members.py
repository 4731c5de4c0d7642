"""Find the running members, and rank them as sources for a backup. No data dir is read."""

import contextlib
import json
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from requorum.base.errors import Refused, RequorumError, Unreachable, UsageError
from requorum.base.messages.reasons import Reason
from requorum.deployments import kinds
from requorum.features.backups.commands import hidden_data
from requorum.hosts import batching
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands, net, processes
from requorum.inventory.inventory import Host
from requorum.operations.hosts import ClusterAccess
from requorum.survey.member import binaries as member_binaries
from requorum.survey.member import client_tls, locating, status
from requorum.survey.member.endpoint import Denied, Endpoint

MAX_LAG = 1000
"""The number of raft entries by which a member may trail the others and still count as caught up."""
SURVEY_HINT = "run `requorum survey` to diagnose the cluster"


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Member:
    """A running member and its status. ``leader`` is the leader's ID, or 0 if it has none."""

    client: Endpoint
    id: int
    cluster_id: int
    leader: int
    learner: bool
    revision: int
    applied: int
    term: int
    size: int
    version: str
    alarms: tuple[str, ...]

    @property
    def name(self) -> str:
        """The member's name."""
        return self.client.name


@dataclass(frozen=True, slots=True, kw_only=True)
class Members:
    """The members that responded, those to try as the source in order, and warnings about the rest.

    ``hidden`` names the hosts that were left out because of a mount.
    """

    running: tuple[Member, ...]
    sources: tuple[Member, ...]
    problems: tuple[Reason, ...]
    hidden: tuple[str, ...] = ()


@contextlib.contextmanager
def asking(client: Endpoint, action: str) -> Iterator[None]:
    """Turn a failed request or a malformed response in the block into a RequorumError."""
    try:
        yield
    except commands.ProgramError as err:
        errors = [line for line in err.detail.splitlines() if line.startswith(("Error: ", "Failed to "))]
        raise RequorumError(
            f"{client.name}: cannot {action}: {commands.last_line(''.join(errors[:1])) or err}"
        ) from err
    except (AttributeError, LookupError, TypeError, ValueError) as err:
        raise RequorumError(f"{client.name}: cannot {action}: the response cannot be parsed") from err


def query(client: Endpoint) -> Member:
    """Return a member's status. Raises RequorumError."""
    with asking(client, "get etcd's status"):
        body = client.json(["endpoint", "status"], 5)[0]["Status"]
        return Member(
            client=client,
            id=int(body["header"]["member_id"]),
            cluster_id=int(body["header"]["cluster_id"]),
            leader=int(body.get("leader", 0)),
            learner=bool(body.get("isLearner")),
            revision=int(body["header"]["revision"]),
            applied=int(body.get("raftAppliedIndex", 0)),
            term=int(body.get("raftTerm", 0)),
            size=int(body["dbSize"]),
            version=str(body["version"]),
            alarms=tuple(kind for kind in ("NOSPACE", "CORRUPT") if kind in json.dumps(body.get("errors"))),
        )


def find(access: ClusterAccess, wanted: str = "") -> Members:
    """Query every member. ``wanted`` is the member or host that must be the source. Raises if there is no source."""
    hosts = [host for host in access.inventory.hosts if "etcd" in host.roles]
    results = dict(zip(hosts, parallel_map(lambda host: _reach(access, host), hosts, abandon=True), strict=True))
    failed = {host: result for host, result in results.items() if isinstance(result, RequorumError)}
    running = list({result.id: result for result in results.values() if isinstance(result, Member)}.values())
    hidden = {host.name: error for host, error in failed.items() if error.code == "data-hidden"}
    # Members that started empty can outvote the others only if they are a majority.
    if hidden and (not running or 2 * len(hidden) > len(hosts)):
        raise next(iter(hidden.values()))
    if not running:
        raise _nothing_running(list(failed.values()))
    sources = [_named(wanted, running, failed)] if wanted else rank(running)
    cluster_id, count = Counter(member.cluster_id for member in running).most_common()[0]
    if count * 2 <= len(running) and wanted:
        cluster_id = sources[0].cluster_id
    elif count * 2 <= len(running) or (wanted and sources[0].cluster_id != cluster_id):
        listed = ", ".join(f"{member.name} in {member.cluster_id:x}" for member in running)
        raise Refused(f"the members are in different clusters: {listed}", code="member-diverged", hint=SURVEY_HINT)
    ours = [member for member in running if member.cluster_id == cluster_id]
    sources = [member for member in sources if member in ours and member.leader and not member.learner]
    if not sources:
        text = f"{wanted} is a learner or has no leader" if wanted else "no voting member that responds has a leader"
        raise Refused(text, code="no-quorum", hint=SURVEY_HINT)
    problems = {host.name: error.message for host, error in failed.items()}
    problems |= {member.name: f"{member.name} has no leader" for member in ours if not member.leader}
    problems |= {member.name: f"{member.name} is in another cluster" for member in running if member not in ours}
    warnings = [Reason(code="member-not-serving", subject=name, text=text) for name, text in problems.items()]
    warnings += [
        Reason(code="alarm-active", subject=kind, text=f"a {kind} alarm is active, and is part of the backup")
        for kind in sources[0].alarms
    ]
    return Members(running=tuple(ours), sources=tuple(sources), problems=tuple(warnings), hidden=tuple(hidden))


def rank(members: Sequence[Member]) -> list[Member]:
    """Order members: caught-up followers, preferably on this machine, then the leader, then those that lag."""
    threshold = max(member.applied for member in members) - MAX_LAG
    return sorted(members, key=lambda m: (m.applied < threshold, m.id == m.leader, not m.client.host.local))


def _named(wanted: str, running: Sequence[Member], failed: dict[Host, RequorumError]) -> Member:
    for member in running:
        if wanted in (member.name, member.client.host.name, f"{member.id:x}"):
            return member
    for host, error in failed.items():
        if wanted in (host.name, host.member):
            error.hint = error.advice or ("omit `--member` to use another member" if running else "")
            raise error
    names = ", ".join(member.name for member in running)
    raise UsageError(f"--member: no running member is named {wanted!r}", hint=f"running members: {names}")


def _nothing_running(errors: Sequence[RequorumError]) -> RequorumError:
    if denied := next((error for error in errors if isinstance(error, Denied)), None):
        return denied
    kind = Unreachable if errors and all(isinstance(error, Unreachable) for error in errors) else RequorumError
    reasons = "; ".join(error.message for error in errors) or "etcd was not found on any host"
    return kind(f"no member responds: {reasons}", hint=next((e.advice for e in errors if e.advice), SURVEY_HINT))


def _reach(access: ClusterAccess, host: Host) -> Member | RequorumError | None:
    try:
        with batching.remembering(access.connections[host.name]):
            client = _client(access, host)
        return query(client) if client else None
    except (Denied, Unreachable) as err:
        return err
    except (RequorumError, commands.ProgramError, OSError) as err:
        if isinstance(err, Refused) and err.code == "data-hidden":
            return err
        return RequorumError(f"{host.name}: {str(err).removeprefix(f'{host.name}: ')}")


def _client(access: ClusterAccess, host: Host) -> Endpoint | None:
    connection = access.connections[host.name]
    located = locating.locate(connection, host)
    if located is None:
        if host.assumed:
            return None
        raise RequorumError(kinds.not_found_message(host.etcd))
    reads = [*client_tls.readings(located.config), partial(net.probe_port, located.config.endpoint)]
    if located.deployment:
        reads.append(member_binaries.search_of(located.deployment))
    batching.read_ahead(connection, *reads)
    deployment, config = located.deployment, client_tls.choose(connection, located.config)
    hidden_data.require_visible(access, connection, config)
    ports: list[int] = []
    if not status.is_listening(connection, config.endpoint):
        holders = connection.call(processes.find_holders, [Path(config.data_dir)])
        if not holders:
            raise RequorumError("etcd is not running")
        ports = [port for holder in holders for port in holder.ports]
    local = access.programs if connection.local and deployment and not deployment.supervised else None
    found = local or located.find_binaries(connection)
    if not isinstance(found, Binaries):
        directories = [*filter(None, [deployment.programs_in if deployment else ""]), *commands.PATH.split(":")]
        etcdctl = connection.call(commands.find_executable, "etcdctl", directories)
        if etcdctl is None:
            raise RequorumError("etcdctl was not found; install it next to etcd")
        found = Binaries(etcd="", etcdctl=str(etcdctl), etcdutl="", version="")  # a snapshot needs nothing else
    if ports:
        config = replace(config, endpoint=status.find_endpoint(connection, config, found, ports))
    return Endpoint(host=connection, binaries=found, config=config)
