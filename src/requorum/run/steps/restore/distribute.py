"""Bring the restored db to every other member at once: the same bytes everywhere, on disk before anything goes on."""

from dataclasses import dataclass
from urllib.parse import urlsplit

from requorum.errors import RequorumError
from requorum.hosts import transfer
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files
from requorum.procedures.model import Plan, PlanMember, parts_of
from requorum.run.steps.restore import stage
from requorum.run.steps.restore.stage import Restored, own, restored_db
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shellwords import INTO, PIPE, Line, Syntax, comment, join, line, operands


@dataclass(frozen=True, slots=True, kw_only=True)
class Shipped:
    """The db's ``sha256`` and ``bytes``, to how many members it was ``sent``, and to how many of them through this machine."""

    sha256: str
    sent: int
    relayed: int
    bytes: int


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    source = plan.member(plan.source_on)
    others = [member for member in plan.started if member.name != source.name]

    def cat(member: PlanMember, *redirect: Syntax) -> list[str]:
        """Use ssh, because whether scp passes a path through the remote shell depends on its version."""
        db = f"{parts_of(member, plan.run, 'new')[1].kept}/db"
        return ["ssh", *operands(member.host, join(["cat", *redirect, db]))]

    return (
        *(line(*cat(source), PIPE, *cat(member, INTO)) for member in others),
        comment("sha256sum must be the same everywhere"),
    )


def do(context: Context, _: None) -> Shipped:
    """Copy, fsync, compare the sha256; a file that is there and right is not sent again."""
    owner = context.plan.member(context.plan.source_on)
    expected = _restored(context, owner).sha256
    _same_beginning(context, owner)
    source = restored_db(context, owner)
    size = context.host(owner).call(files.size_of, str(source))
    wanted: list[tuple[PlanMember, str]] = []
    for member in context.plan.started:
        host, target = context.host(member), restored_db(context, member)
        if member.name == owner.name or (
            host.call(files.there, target) and host.call(files.sha256_of, target) == expected
        ):
            continue
        wanted.append((member, str(target)))
    relayed = send(context, owner, str(source), wanted, expected)
    others = [member for member in context.plan.started if member.name != owner.name]
    parallel_map(lambda member: own(context, member), others)
    return Shipped(sha256=expected, sent=len(wanted), relayed=relayed, bytes=size)


def send(context: Context, owner: PlanMember, source: str, wanted: list[tuple[PlanMember, str]], sha256: str) -> int:
    """Copy a file of a member's host to paths on others; returns to how many it went through this machine."""
    if relayed := _straight(context, owner, source, wanted, sha256):
        aims = [(context.host(member), target) for member, target in relayed]
        transfer.copy(context.host(owner), source, aims, sha256, context.moved)
    return len(relayed)


def _restored(context: Context, member: PlanMember) -> Restored:
    restored = stage.STEP.of(context.journal, member.name)
    if restored is None:
        raise RequorumError(f"the journal does not say what was restored on {member.name}")
    return restored


def _same_beginning(context: Context, owner: PlanMember) -> None:
    """The members' logs must begin where the db that they are brought ends: at the term and index of the source's host.

    The bytes of a ``.snap`` are no measure: 3.6 writes its members in any order (measured).
    """
    wanted = _restored(context, owner).snap
    for member in context.plan.started:
        snap = _restored(context, member).snap
        if snap != wanted:
            raise RequorumError(
                f"{member.name}: etcdutl wrote {snap} beside the db, but {wanted} on {owner.name}",
                hint="are their etcdutl of one version?",
            )


def _straight(
    context: Context, owner: PlanMember, source: str, wanted: list[tuple[PlanMember, str]], sha256: str
) -> list[tuple[PlanMember, str]]:
    """Send it from host to host where that goes; returns what is left to be relayed."""
    sender = _peer(context, owner)
    peers = {member.name: _peer(context, member) for member, _ in wanted}
    able = [(peer, target) for member, target in wanted if (peer := peers[member.name]) is not None]
    if sender is None or not able:
        return wanted
    failed = transfer.straight(sender, source, able, sha256, context.moved)
    return [(member, target) for member, target in wanted if peers[member.name] is None or peers[member.name] in failed]


def _peer(context: Context, member: PlanMember) -> transfer.Peer | None:
    """A member's host under its peer address; None where that has no TLS, or the host is this machine."""
    host, parts = context.host(member), urlsplit(member.config.peer_urls[0] if member.config.peer_urls else "")
    if member.config.peer is None or not parts.hostname or host.local or not host.has_python:
        return None
    return transfer.Peer(host=host, address=parts.hostname, port=parts.port or 2380, tls=member.config.peer)


STEP = StepType(
    kind="ship",
    does="brings the restored db to every other member at once: the same bytes everywhere, on disk",
    by_hand=by_hand,
    do=do,
    result=Shipped,
)
