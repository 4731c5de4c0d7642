"""Put the hosts' new addresses into one host's manifests, kubelet settings, kubeconfigs and certificates.

kubeadm would write a manifest from scratch, without the operator's own settings. So only the addresses are replaced.
"""

import itertools
from pathlib import Path

from requorum.base.shell.shellwords import Line, line
from requorum.deployments import parked_manifests
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, systemd
from requorum.plans import repair_advice
from requorum.plans.model import Plan, PlanHost
from requorum.runs.support import kubeadm_phases, replaced_files
from requorum.runs.support.context import Context
from requorum.runs.support.replaced_files import File, Replaced
from requorum.runs.support.step_type import StepType
from requorum.survey.evidence.kubeadm import Edit, HostRepair


def _tag(plan: Plan) -> str:
    return f"{plan.run}-address"


def _moves(plan: Plan, edit: Edit) -> dict[str, str]:
    return {old: plan.repairs.new_addresses[old] for old in edit.old}


def _changes_unit(repair: HostRepair) -> bool:
    return any(edit.path.startswith("/etc/systemd/") for edit in repair.edits)


def runbook_lines(plan: Plan, host: PlanHost) -> tuple[Line, ...]:
    repair, lines = plan.repairs.on(host.name), []
    for edit in repair.edits:
        place = parked_manifests.fenced_path(Path(edit.path), plan.run) if edit.manifest else edit.path
        lines.append(line("cp", "-pn", place, replaced_files.kept_path(edit.path, _tag(plan), manifest=edit.manifest)))
        lines.append(line("sed", "-i", repair_advice.sed_script(_moves(plan, edit)), place))
    lines += [line("systemctl", "daemon-reload")] if _changes_unit(repair) else []
    for previous, name in itertools.pairwise(["", *(item.name for item in repair.reissues)]):
        paths = repair.setup.files_of(name)
        lines += kubeadm_phases.config_lines(repair, plan.run, name, previous)
        lines += [line("mv", "-n", path, replaced_files.kept_path(path, _tag(plan))) for path in paths]
        lines.append(line("kubeadm", *kubeadm_phases.issue_args(name, plan.run)))
    return (*lines, *([line("rm", kubeadm_phases.config_path(plan.run))] if repair.reissues else []))


def _locate(connection: Connection, plan: Plan, host: str) -> dict[str, File]:
    repair = plan.repairs.on(host)
    paths = [path for item in repair.reissues for path in repair.setup.files_of(item.name)]
    located = {path: replaced_files.locate(connection, path, _tag(plan)) for path in paths}
    for edit in repair.edits:
        located[edit.path] = (
            replaced_files.locate_manifest(connection, edit.path, plan.run, _tag(plan))
            if edit.manifest
            else replaced_files.locate(connection, edit.path, _tag(plan))
        )
    return located


def do(context: Context, host: PlanHost) -> Replaced:
    """Issue the certificates, and then replace the files. If kubeadm fails, nothing has changed."""
    plan, connection = context.plan, context.connections[host.name]
    repair, located = plan.repairs.on(host.name), _locate(connection, plan, host.name)
    names = [item.name for item in repair.reissues]
    with kubeadm_phases.staging(connection, repair, plan.run, names):
        for name in names:
            kubeadm_phases.run_kubeadm(connection, repair, plan.run, name, kubeadm_phases.issue_args(name, plan.run))
        for path in (path for name in names for path in repair.setup.files_of(name)):
            replaced_files.install(connection, located[path], kubeadm_phases.stage_path(plan.run, path))
    for edit in repair.edits:
        replaced_files.substitute(connection, located[edit.path], _moves(plan, edit))
    if _changes_unit(repair):
        connection.call(systemd.reload_units)
    return replaced_files.result(connection, [*located.values()])


def undo(context: Context, host: PlanHost) -> None:
    """Put the old files back."""
    plan, connection = context.plan, context.connections[host.name]
    connection.call(files.remove_created, kubeadm_phases.stage_path(plan.run))
    located = [*_locate(connection, plan, host.name).values()]
    replaced_files.restore_all(context, host.name, located, STEP.result_in(context.journal, host.name))
    if _changes_unit(plan.repairs.on(host.name)):
        connection.call(systemd.reload_units)


def remove_set_aside(connection: Connection, plan: Plan, host: str) -> None:
    """Delete the files that the step replaced on a host."""
    connection.call(files.remove_created, kubeadm_phases.stage_path(plan.run))
    for file in _locate(connection, plan, host).values():
        replaced_files.remove_kept(connection, file)
    for edit in plan.repairs.on(host).edits:
        if edit.manifest:
            connection.call(files.remove_if_empty, parked_manifests.parking_dir(Path(edit.path).parent))


STEP = StepType(
    kind="change address",
    description="puts the new addresses into a kubeadm host's manifests, kubelet settings, kubeconfigs and certificates",
    runbook_lines=runbook_lines,
    do=do,
    result=Replaced,
    undo=undo,
    undo_title="put back the files with the old addresses",
)
