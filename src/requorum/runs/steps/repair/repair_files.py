"""Rebuild what kubelet and containerd can do without: kubelet's own state, and containerd's dbs and unpacked images.

Invariants:

1. The step runs while etcd and kubelet are fenced, so that no pod starts before the data has been checked.
2. Every old file stays on the host until a cleanup. No registry is contacted.
3. A rollback undoes only an unfinished step. A damaged file that was put back would keep kubelet from starting again.
"""

import contextlib
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.messages.long_lists import abridged
from requorum.base.shell import shellwords
from requorum.base.shell.ctr import CTR
from requorum.base.shell.shellwords import Line, comment, line
from requorum.deployments import kubelet
from requorum.hosts import transfer
from requorum.hosts.connection import Connection
from requorum.hosts.system import cri, files, systemd
from requorum.plans.model import Plan, PlanHost
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType
from requorum.runs.workbench import containerd_root
from requorum.survey.evidence.kubeadm import HostRepair
from requorum.survey.evidence.node import Containerd, Image
from requorum.survey.readers import containerd_state

_KUBERNETES = "k8s.io"


@dataclass(frozen=True, slots=True, kw_only=True)
class Rebuilt:
    """``lost_images`` could not be imported again, so kubelet must pull them. No static pod needs those."""

    lost_images: tuple[str, ...] = ()


def _state_files(repair: HostRepair) -> list[Path]:
    """kubelet writes a new serving certificate only if both it and its key are missing."""
    paths = [Path(fault.name) for fault in repair.faults if fault.kind == "kubelet state"]
    pairs = [path.with_suffix(suffix) for path in paths if path.suffix for suffix in (".crt", ".key")]
    return [*dict.fromkeys((*paths, *pairs))]


def runbook_lines(plan: Plan, host: PlanHost) -> tuple[Line, ...]:
    repair = plan.repairs.on(host.name)
    lines = [line("mv", "-n", path, files.aside_path(path, plan.run)) for path in _state_files(repair)]
    if runtime := repair.containerd:
        parts = [shellwords.matching(runtime.root, part) for part in containerd_root.STATE]
        lines += [
            comment("if containerd responds, first remove its pods with `crictl rmp --all --force`"),
            line("systemctl", "stop", runtime.unit),
            line(
                "find",
                *parts,
                "-maxdepth",
                "0",
                "-exec",
                "mv",
                "-nT",
                "{}",
                files.aside_path(Path("{}"), plan.run),
                ";",
            ),
            line("systemctl", "start", runtime.unit),
            comment(f"export these from another host, or pull them: {', '.join(it.name for it in runtime.images)}"),
            line(*CTR, "images", "import", "FILE"),
        ]
    return tuple(lines)


def do(context: Context, host: PlanHost) -> Rebuilt:
    """Set the damaged files aside, and import containerd's images again."""
    connection, run = context.connections[host.name], context.plan.run
    repair = context.plan.repairs.on(host.name)
    if kubelet.is_running(connection):
        raise RequorumError("kubelet is running despite the fence", hint="stop it, and resume the run")
    for path in _state_files(repair):
        if connection.call(files.check_exists, path) and not connection.call(
            files.check_exists, files.aside_path(path, run)
        ):
            connection.call(files.rename_durably, path, files.aside_path(path, run))
    if (runtime := repair.containerd) is None:
        return Rebuilt()
    if not connection.call(files.check_exists, containerd_root.kept(runtime.root, containerd_state.METADATA, run)):
        _stop(connection, runtime)
        connection.call(containerd_root.set_aside, runtime.root, run)
    connection.call(systemd.start, [runtime.unit], wait=True)
    problems = _import_named(connection, runtime, run)
    for image in runtime.images:
        if not connection.call(cri.has_image, runtime.socket, image.name):
            _find_image(context, host, runtime, image, problems.get(cri.canonical_name(image.name), ""))
        problems.pop(cri.canonical_name(image.name), "")
    if problems:
        context.tell(f"note: on {host.name}, kubelet must pull these images again: {abridged([*problems])}")
    return Rebuilt(lost_images=tuple(problems))


def _stop(connection: Connection, runtime: Containerd) -> None:
    connection.call(containerd_root.remove_containers, runtime.socket)
    connection.call(systemd.stop, runtime.unit)


def _import_named(connection: Connection, runtime: Containerd, run: str) -> dict[str, str]:
    """Import every image that the old db names. Return the problem of each one that failed."""
    names: dict[tuple[str, str], list[str]] = {}
    db = containerd_root.kept(runtime.root, containerd_state.METADATA, run)
    for image in connection.call(containerd_state.list_images, db):
        names.setdefault((image.namespace, image.digest), []).append(image.name)
    problems: dict[str, str] = {}
    for (namespace, digest), group in names.items():
        if problem := connection.call(
            containerd_root.import_from, runtime.root, run, runtime.socket, namespace, digest, group
        ):
            problems |= dict.fromkeys(group, problem)
    return problems


def _find_image(context: Context, host: PlanHost, runtime: Containerd, image: Image, problem: str) -> None:
    """Import a static pod's image from another host, which knows its name, or else from the nameless old blobs."""
    connection, name = context.connections[host.name], cri.canonical_name(image.name)
    run = context.plan.run
    others = [it for it in context.plan.hosts if it.pods and it.name not in (host.name, *context.journal.left_out)]
    if any(_copy_image(context, other, connection, runtime, name) for other in others):
        return
    if digest := connection.call(
        containerd_state.identify, containerd_root.kept(runtime.root, containerd_state.BLOBS, run), image
    ):
        problem = connection.call(
            containerd_root.import_from, runtime.root, run, runtime.socket, _KUBERNETES, digest, [name]
        )
        if not problem:
            return
    raise RequorumError(
        f"cannot import {name} again: {problem or 'neither this host nor another has it'}",
        hint=f"get the image as a file; on {host.name}, run `{shellwords.join([*CTR, 'images', 'import', 'FILE'])}`; "
        "then resume the run",
    )


def _copy_image(context: Context, other: PlanHost, target: Connection, runtime: Containerd, name: str) -> bool:
    source, run = context.connections[other.name], context.plan.run
    exported = Path(f"/var/lib/requorum-{run}.tar")  # only root can create a file there
    archive = containerd_root.archive_path(runtime.root, run)
    try:
        if not (
            source.has_python and (sha256 := source.call(containerd_root.export, other.pods[0].socket, name, exported))
        ):
            return False
        transfer.copy(source, str(exported), [(target, str(archive))], sha256, lambda *_: None)
    finally:
        with contextlib.suppress(Unreachable):
            source.call(files.remove_created, exported)
    return not target.call(containerd_root.import_archive, archive, runtime.socket, _KUBERNETES, [name])


def undo(context: Context, host: PlanHost) -> None:
    """Put containerd's old state back if the new one is incomplete."""
    connection, runtime = context.connections[host.name], context.plan.repairs.on(host.name).containerd
    if runtime is None or STEP.result_in(context.journal, host.name):
        return
    run = context.plan.run
    if connection.call(containerd_root.has_old_state, runtime.root, run):
        _stop(connection, runtime)
        connection.call(containerd_root.put_back, runtime.root, run)
    connection.call(files.remove_created, containerd_root.archive_path(runtime.root, run))
    connection.call(systemd.start, [runtime.unit], wait=False)


def remove_set_aside(connection: Connection, plan: Plan, host: str) -> None:
    """Delete the files that the step set aside on a host."""
    repair = plan.repairs.on(host)
    for path in _state_files(repair):
        connection.call(files.remove_created, files.aside_path(path, plan.run))
    if repair.containerd:
        connection.call(containerd_root.remove_old_state, repair.containerd.root, plan.run)


STEP = StepType(
    kind="repair files",
    description="sets kubelet's and containerd's damaged files aside, and imports the host's images again",
    runbook_lines=runbook_lines,
    do=do,
    result=Rebuilt,
    undo=undo,
    undo_title="put back containerd's state, if it was not rebuilt in full",
    sequential=True,
)
