"""Bring etcd's programs to a host that lacks them, or has another minor version: from the operator, or another host."""

from dataclasses import dataclass
from pathlib import Path

from requorum.deployments import kinds
from requorum.errors import RequorumError
from requorum.etcd import binaries, versions
from requorum.etcd.binaries import Binaries
from requorum.hosts import transfer
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import commands, files
from requorum.procedures.model import Plan, PlanMember, work_of
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line

LINK_SECONDS = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Brought:
    """Where they came from: a host, or an image."""

    origin: str = ""
    version: str


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    return kinds.by_hand(member.deployment).bring(
        member.deployment, f"{work_of(member, plan.run)}/tools", member.tools.version
    )


def do(context: Context, member: PlanMember) -> Brought:
    """Into this run's folder there; nothing is installed."""
    host = context.host(member)
    folder = Path(member.tools.folder)
    host.call(files.make_dir, folder)
    named = context.programs
    will_do = named is not None and (named.minor == member.tools.minor or member.deployment.sealed_by)
    if member.deployment.image and not will_do:
        return _out_of_image(context, member)
    donor, theirs = _donor(context)
    for source in (theirs.etcd, theirs.etcdctl, theirs.etcdutl):
        target = folder / Path(source).name
        digest = donor.call(files.sha256_of, Path(source))
        transfer.copy(donor, source, [(host, str(target))], digest, context.moved)
        host.call(files.make_executable, target)
    return Brought(origin=donor.name, version=theirs.version)


def _out_of_image(context: Context, member: PlanMember) -> Brought:
    """The member's own: of its version to the letter. An image of 3.5 may have no etcdutl: there etcdctl restores as well. It
    gets a second name, not a copy: a killed run would leave half of one."""
    host, folder = context.host(member), Path(member.tools.folder)
    image = member.deployment.image
    names = kinds.of(member.deployment).copy_out(host, member.deployment, ("etcd", "etcdctl", "etcdutl"), folder)
    if "etcdutl" not in names and "etcdctl" in names:
        if versions.numbers(member.tools.version) >= versions.NO_RESTORE_IN_CTL:
            raise RequorumError(
                f"image {image} has no etcdutl, and etcdctl of this version restores nothing",
                hint=f"bring etcd's programs of version {member.tools.version} along: --etcd-dir DIR",
            )
        host.call(commands.run, ["ln", "-f", folder / "etcdctl", folder / "etcdutl"], seconds=LINK_SECONDS)
    version = host.call(binaries.find, [folder]).version
    if versions.minor_of(version) != member.tools.minor:
        raise RequorumError(f"{image} holds etcd {version}, planned was {member.tools.version}")
    return Brought(origin=image, version=version)


def _donor(context: Context) -> tuple[Connection, Binaries]:
    if context.programs is not None:
        return LocalConnection(), context.programs
    for member in context.members:
        if not member.bring_tools:
            return context.host(member), member.tools
    raise RequorumError(
        "no host has etcd's programs of the right version", hint="name a folder that has them: --etcd-dir DIR"
    )


STEP = StepType(
    kind="bring tools",
    does="brings etcd's programs of the right version to a host that lacks them, into the run's own folder",
    by_hand=by_hand,
    do=do,
    result=Brought,
)
