"""Renew one host's certificates with kubeadm, including kubelet's.

kubelet prefers the certificate in its own directory to one in its kubeconfig, and requires the current one to be a link
(``certificate_store.go`` in client-go). So its new certificate goes there, and kubelet.conf names the link, as it does
after ``kubeadm init phase kubelet-finalize``.
"""

import itertools
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell.shellwords import AND, INTO, PIPE, Line, Syntax, line
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files, kubeadm_files
from requorum.plans.model import Plan, PlanHost
from requorum.runs.support import kubeadm_phases, replaced_files
from requorum.runs.support.context import Context
from requorum.runs.support.replaced_files import File, Replaced
from requorum.runs.support.step_type import StepType
from requorum.survey.evidence.kubeadm import KUBELET, KUBELET_CONF, Setup

LINK_SECONDS = 20.0


def _tag(plan: Plan) -> str:
    return f"{plan.run}-renewal"


def _new_pem(plan: Plan, setup: Setup) -> Path:
    return Path(setup.kubelet_pem).with_name(f"kubelet-client-{plan.run}.pem")


def runbook_lines(plan: Plan, host: PlanHost) -> tuple[Line, ...]:
    repair = plan.repairs.on(host.name)
    lines = []
    for previous, name in itertools.pairwise(["", *repair.renewals]):
        lines += kubeadm_phases.config_lines(repair, plan.run, name, previous)
        paths = repair.setup.files_of(name)
        lines += [line("cp", "-an", path, replaced_files.kept_path(path, _tag(plan))) for path in paths]
        renew = line("kubeadm", *kubeadm_phases.renew_args(name, plan.run))
        lines += _kubelet_lines(plan, repair.setup) if name == KUBELET else [renew]
    return (*lines, line("rm", kubeadm_phases.config_path(plan.run)))


def _kubelet_lines(plan: Plan, setup: Setup) -> list[Line]:
    stage, pem = kubeadm_phases.stage_path(plan.run), _new_pem(plan, setup)
    extract = ("sed", "-n", r"s/^ *client-\(certificate\|key\)-data: //p", stage / "kubelet.conf", PIPE, "base64", "-d")
    return [
        line("kubeadm", *kubeadm_phases.renew_args(KUBELET, plan.run), "--kubeconfig-dir", stage),
        line(Syntax("("), "umask", "077", AND, *extract, INTO, pem, Syntax(")")),
        line("ln", "-sfn", pem, setup.kubelet_pem),
        line("sed", "-i", "-E", rf"s#^( *client-(certificate|key))(-data)?:.*#\1: {setup.kubelet_pem}#", KUBELET_CONF),
        line("rm", "-r", stage),
    ]


def _locate(connection: Connection, plan: Plan, host: str) -> dict[str, File]:
    repair = plan.repairs.on(host)
    return {
        path: replaced_files.locate(connection, path, _tag(plan), follow=path != repair.setup.kubelet_pem)
        for name in repair.renewals
        for path in repair.setup.files_of(name)
    }


def do(context: Context, host: PlanHost) -> Replaced:
    """Renew copies of the certificates, and then replace the files. If kubeadm fails, nothing has changed."""
    plan, connection = context.plan, context.connections[host.name]
    repair, located = plan.repairs.on(host.name), _locate(connection, plan, host.name)
    setup, names = repair.setup, [name for name in repair.renewals if name != KUBELET]
    with kubeadm_phases.staging(connection, repair, plan.run, repair.renewals):
        for path in (setup.files_of(name)[0] for name in names):  # kubeadm takes the names from the old certificate
            connection.call(kubeadm_files.copy_private, Path(path), kubeadm_phases.stage_path(plan.run, path))
        for name in repair.renewals:
            kubeadm_phases.run_kubeadm(connection, repair, plan.run, name, kubeadm_phases.renew_args(name, plan.run))
        for path in (path for name in names for path in setup.files_of(name)):
            replaced_files.install(connection, located[path], kubeadm_phases.stage_path(plan.run, path))
        if KUBELET in repair.renewals:
            _install_kubelet(connection, plan, setup, located[setup.kubelet_pem], located[KUBELET_CONF])
    return replaced_files.result(connection, [*located.values()])


def _install_kubelet(connection: Connection, plan: Plan, setup: Setup, current: File, kubeconfig: File) -> None:
    pem, (link,), (conf,) = _new_pem(plan, setup), current.places, kubeconfig.places
    connection.call(files.make_dir, pem.parent, 0o755)
    connection.call(kubeadm_files.extract_credentials, kubeadm_phases.stage_path(plan.run, KUBELET_CONF), pem)
    try:
        connection.call(commands.run, ["ln", "-sfn", pem, replaced_files.staged_path(link)], seconds=LINK_SECONDS)
    except commands.ProgramError as err:
        raise RequorumError(str(err)) from err
    replaced_files.move_in(connection, current, link, link=True)
    connection.call(kubeadm_files.write_pointing_at, conf, replaced_files.staged_path(conf), setup.kubelet_pem)
    replaced_files.move_in(connection, kubeconfig, conf)


def undo(context: Context, host: PlanHost) -> None:
    """Put the old certificates and keys back."""
    plan, connection = context.plan, context.connections[host.name]
    repair, located = plan.repairs.on(host.name), [*_locate(connection, plan, host.name).values()]
    connection.call(files.remove_created, kubeadm_phases.stage_path(plan.run))
    replaced_files.restore_all(context, host.name, located, STEP.result_in(context.journal, host.name))
    if KUBELET in repair.renewals:
        connection.call(files.remove_created, _new_pem(plan, repair.setup))


def remove_set_aside(connection: Connection, plan: Plan, host: str) -> None:
    """Delete the certificates and keys that the step replaced on a host."""
    for file in _locate(connection, plan, host).values():
        replaced_files.remove_kept(connection, file)


STEP = StepType(
    kind="renew certificates",
    description="renews a kubeadm host's certificates, including kubelet's, and sets the old ones aside",
    runbook_lines=runbook_lines,
    do=do,
    result=Replaced,
    undo=undo,
    undo_title="put back the old certificates",
)
