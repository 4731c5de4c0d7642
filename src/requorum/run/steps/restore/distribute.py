"""Copy the restored db to all other members in parallel and sync it to disk, so that every member has an identical db."""

from collections.abc import Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from requorum.deployments import surroundings
from requorum.errors import RequorumError
from requorum.hosts import transfer
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files
from requorum.procedures.model import Plan, PlanMember, dir_pairs
from requorum.run.steps.restore import stage
from requorum.run.steps.restore.stage import Restored, chown_and_sync, restored_db
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shell.shellwords import INTO, PIPE, Line, Syntax, comment, join, line, operands


@dataclass(frozen=True, slots=True, kw_only=True)
class Distributed:
    """The result of distributing the restored db.

    - ``sha256``, ``bytes``: the checksum and size of the db.
    - ``sent``: the number of members that it was sent to.
    - ``relayed``: how many of those transfers went through this machine.
    """

    sha256: str
    sent: int
    relayed: int
    bytes: int


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    source = plan.member(plan.source_on)
    others = [member for member in plan.started if member.name != source.name]

    def cat(member: PlanMember, *redirect: Syntax) -> list[str]:
        """Return an ssh command that reads or writes the db. scp is avoided because its path quoting varies by version."""
        db = f"{dir_pairs(member, plan.run, 'new')[1].kept}/db"
        return ["ssh", *operands(member.host, join(["cat", *redirect, db]))]

    return (
        *(line(*cat(source), PIPE, *cat(member, INTO)) for member in others),
        comment("run sha256sum on every copy of the db, including the original, and check that the checksums match"),
    )


def do(context: Context, _: None) -> Distributed:
    """Copy the restored db to each member, fsync it and verify its SHA-256. Skip members that already have it."""
    owner = context.plan.member(context.plan.source_on)
    expected = _staging_result(context, owner).sha256
    source = restored_db(context, owner)
    size = context.host(owner).call(files.read_size, str(source))
    targets: list[tuple[PlanMember, str]] = []
    for member in context.plan.started:
        host, target = context.host(member), restored_db(context, member)
        if member.name == owner.name or (
            host.call(files.check_exists, target) and host.call(files.compute_sha256, target) == expected
        ):
            continue
        targets.append((member, str(target)))
    relayed = send(context, owner, str(source), targets, expected)
    others = [member for member in context.plan.started if member.name != owner.name]
    parallel_map(lambda member: chown_and_sync(context, member), others)
    return Distributed(sha256=expected, sent=len(targets), relayed=relayed, bytes=size)


def send(context: Context, owner: PlanMember, source: str, targets: list[tuple[PlanMember, str]], sha256: str) -> int:
    """Copy a file from ``owner``'s host to other members. Return how many copies were relayed through this machine."""
    if relayed := _send_direct(context, owner, source, targets, sha256):
        destinations = [(context.host(member), target) for member, target in relayed]
        transfer.copy(context.host(owner), source, destinations, sha256, context.on_transfer)
    return len(relayed)


def _staging_result(context: Context, member: PlanMember) -> Restored:
    restored = stage.STEP.result_in(context.journal, member.name)
    if restored is None:
        raise RequorumError(f"the journal has no record of the data restored on {member.name}")
    return restored


def _send_direct(
    context: Context, owner: PlanMember, source: str, targets: list[tuple[PlanMember, str]], sha256: str
) -> list[tuple[PlanMember, str]]:
    """Send a file directly between hosts where possible, and return the targets that still need a relayed copy."""
    members = [owner, *(member for member, _ in targets)]
    peers = _helper_peers(context, members) or {member.name: _peer(context, member) for member in members}
    sender = peers[owner.name]
    direct_targets = [(peer, target) for member, target in targets if (peer := peers[member.name]) is not None]
    if sender is None or not direct_targets:
        return targets
    failed = transfer.copy_directly(sender, source, direct_targets, sha256, context.on_transfer)
    return [
        (member, target) for member, target in targets if peers[member.name] is None or peers[member.name] in failed
    ]


def _helper_peers(context: Context, members: Sequence[PlanMember]) -> dict[str, transfer.Peer | None]:
    """Return the endpoints of members in helpers, which use the first one's address and a one-time certificate."""
    hosts = [context.host(member) for member in members]
    if len(hosts) < 2 or any(surroundings.of(host).is_machine for host in hosts):
        return {}
    if not (address := surroundings.of(hosts[0]).transfer_address()):
        return {}
    from requorum.hosts import one_time_tls  # slow to import

    tls, port = one_time_tls.share(hosts, address), urlsplit(members[0].config.peer_urls[0]).port or 2380
    return {
        member.name: transfer.Peer(host=host, address=address, port=port, tls=tls)
        for member, host in zip(members, hosts, strict=True)
    }


def _peer(context: Context, member: PlanMember) -> transfer.Peer | None:
    """Return a member's endpoint for direct transfers, or None if its host is local or lacks peer TLS or Python."""
    host, url = context.host(member), urlsplit(member.config.peer_urls[0] if member.config.peer_urls else "")
    if member.config.peer is None or not url.hostname or host.local or not host.has_python:
        return None
    return transfer.Peer(host=host, address=url.hostname, port=url.port or 2380, tls=member.config.peer)


STEP = StepType(
    kind="ship",
    description="copies the restored db to all other members in parallel, so that all have identical bytes on disk",
    runbook_lines=runbook_lines,
    do=do,
    result=Distributed,
)
