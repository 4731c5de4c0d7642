"""Copy etcd binaries to a host that lacks the required minor version.

The binaries come from this machine, another host or a container image.
"""

from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import Line
from requorum.deployments import kinds
from requorum.etcd import versions
from requorum.hosts import transfer
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.system import files
from requorum.plans.model import Plan, PlanMember, work_dir_of
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class CopiedBinaries:
    """The version of the copied binaries, and the host or image that they came from."""

    origin: str = ""
    version: str


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    return kinds.manual_commands_for(member.deployment).copy_binaries(
        member.deployment, f"{work_dir_of(member, plan.run)}/tools", member.tools.version
    )


def do(context: Context, member: PlanMember) -> CopiedBinaries:
    """Copy the binaries into the run's work directory on the member's host. Nothing is installed system-wide."""
    host = context.host(member)
    directory = Path(member.tools.folder)
    host.call(files.make_dir, directory)
    supplied = context.local_binaries
    use_supplied = supplied is not None and (supplied.minor == member.tools.minor or member.deployment.sealed_by)
    if member.deployment.image and not use_supplied:
        return _extract_from_image(context, member)
    donor, donor_binaries = _find_donor(context, member.tools.minor)
    for source in (donor_binaries.etcd, donor_binaries.etcdctl):
        target = directory / Path(source).name
        digest = donor.call(files.compute_sha256, Path(source))
        transfer.copy(donor, source, [(host, str(target))], digest, context.on_transfer)
        host.call(files.make_executable, target)
    return CopiedBinaries(origin=donor.name, version=donor_binaries.version)


def _extract_from_image(context: Context, member: PlanMember) -> CopiedBinaries:
    """Extract the binaries from the member's own image, so that the version matches exactly."""
    host, directory = context.host(member), Path(member.tools.folder)
    image = member.deployment.image
    for_runbook = ["etcdutl"] if Path(member.tools.etcdutl).name == "etcdutl" else []
    kinds.driver_for(member.deployment).extract_binaries(
        host, member.deployment, [*binaries.NEEDED, *for_runbook], directory
    )
    version = host.call(binaries.find, [directory], of_image=True).version
    if versions.minor_of(version) != member.tools.minor:
        raise RequorumError(f"image {image} contains etcd {version}, but the plan expects {member.tools.version}")
    return CopiedBinaries(origin=image, version=version)


def _find_donor(context: Context, minor: str) -> tuple[Connection, Binaries]:
    if context.local_binaries is not None:
        return LocalConnection(), context.local_binaries
    for member in context.members:
        if not member.bring_tools:
            return context.host(member), member.tools
    raise RequorumError(
        f"no host has the binaries of etcd {minor}",
        hint=Hint(
            f"put etcd and etcdctl {minor} in a directory on this machine, and run ",
            suggest("resume", context.plan.run, "--etcd-dir", "DIR").with_blank("DIR"),
        ),
    )


STEP = StepType(
    kind="bring tools",
    description="copies etcd binaries of the required version to the run's work directory on a host that lacks them",
    runbook_lines=runbook_lines,
    do=do,
    result=CopiedBinaries,
)
