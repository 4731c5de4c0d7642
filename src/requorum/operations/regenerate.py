"""Write the damaged files of kubelet and the control plane again.

This is not a journaled run: a run cannot be planned without etcd's manifest, and an empty file is nothing to roll back
to. Each file is replaced by one rename, so the command can be rerun from any state.
"""

import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

from requorum.base.errors import Refused, RequorumError, StoppedMidway
from requorum.base.messages.hint import Hint
from requorum.base.messages.phrases import join_names
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.base.messages.suggestion import suggest
from requorum.deployments import kubelet, parked_manifests
from requorum.deployments.staticpod import supervision
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, kubeadm_files, systemd
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.operations.operator import Operator
from requorum.operations.support import file_origins
from requorum.operations.support.file_origins import Origin
from requorum.operations.support.stored_settings import StoredSettings
from requorum.plans import repairs
from requorum.reports.regenerate import RegeneratedFile, Regeneration
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.support import kubeadm_phases, replaced_files
from requorum.runs.support.replaced_files import File
from requorum.survey.datafiles import workspace
from requorum.survey.datafiles.files import files_of
from requorum.survey.evidence.kubeadm import KUBELET, KUBELET_CONF, ROOT, HostRepair, Installation, Lifetime, Reissue
from requorum.survey.evidence.model import Survey
from requorum.survey.kubernetes.fields import Object, mapping, text
from requorum.survey.member import kubeadm
from requorum.survey.readers import node_files
from requorum.verdict.checks import certificates, node, refusals
from requorum.verdict.cluster.wal_checks import is_running

__all__ = ["regenerate"]

_LOCK = "/run/requorum-regenerate.lock"
_BY_HAND = (
    "put it back from a backup, or have your installer write it again; `requorum backup get latest DIR` unpacks the "
    "copies in a stored backup"
)
_SAME_SERVER = (("controller-manager.conf", "scheduler.conf"), ("kubelet.conf", "admin.conf", "super-admin.conf"))
"""kubeadm points the first group at the host's own API server, and the second at the cluster's endpoint."""


def regenerate(access: ClusterAccess, operator: Operator, *, dry_run: bool = False) -> Regeneration:
    """Write every file again that is empty or cut short, and whose content can be found.

    kubelet is then restarted. If that would start an etcd whose start is not known to be safe, it is stopped instead.

    Raises Refused if no damaged file can be written, and StoppedMidway if writing one fails.
    """
    access.inventory.require_hosts("regenerate", "it repairs the hosts of a Kubernetes control plane")
    if not dry_run:
        operator.gate_presence()
    judged = surveys.assess(surveys.survey_hosts(access, in_full=not dry_run))
    refusals.require_no_distribution(judged.survey)
    report = add_warnings(Regeneration(cluster=judged.verdict.cluster, dry_run=dry_run), *_unexamined(judged.survey))
    if not node.damaged_files(judged.survey):
        return report
    origins, configuration = _find_origins(access, judged)
    report = _with_plan(report, origins)
    hosts = [*dict.fromkeys(file.host for file in report.files)]
    report = replace(report, stopped=tuple(name for name in hosts if not may_start_etcd(judged, name)))
    if dry_run:
        return report

    effect = "kubelet then starts the pods again"
    if report.stopped:
        effect = f"kubelet is stopped on {join_names(report.stopped)}, so that etcd's data is checked before it starts"
    planned = "".join(f"\n  on {file.host}: {file.path}, {file.origin}" for file in report.files)
    operator.gate(f"These files will be written, and {effect}:{planned}", report.cluster)
    for name in hosts:
        access.connections[name].hold(_LOCK)
        _require_unfenced(access.connections[name])
    tag, written = f"damaged-{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}", list[RegeneratedFile]()
    for name in hosts:
        try:
            if name in report.stopped:
                access.connections[name].call(systemd.stop, kubelet.UNIT)
            written.extend(_write_on(access, name, origins[name], configuration, tag))
        except (RequorumError, OSError) as err:
            raise StoppedMidway(
                f"cannot write the files on {name}: {err}",
                changed=f"kubelet may be stopped, and some files may be new; each old one is kept as NAME.{tag}",
                hint=Hint("fix the cause, then run ", suggest("regenerate")),
            ) from err
    return replace(report, files=tuple(written))


def may_start_etcd(judged: SurveyAndVerdict, host: str) -> bool:
    """Return whether kubelet may run on a host, where it starts etcd's pod without any check.

    A member that the serving ones do not list could form a second cluster with others like it.
    """
    members = judged.survey.members
    member = next((it for it in members if it.host == host), None)
    if member is None or is_running(member):
        return True
    if member.known_deployment and not member.known_deployment.traits.needs_kubelet:
        return True
    if judged.verdict.has_quorum:
        return all(
            len(it.known_live.members) >= len(members) for it in members if it.known_live and it.known_live.leader
        )
    return judged.verdict.start is not None and not judged.verdict.start.left_behind


def _unexamined(survey: Survey) -> Iterator[Reason]:
    for host in survey.hosts:
        if host.unreachable or not host.python:
            text = f"the files on {host.name} were not checked: {host.unreachable or 'it has no usable Python'}"
            yield Reason(code="file-not-regenerated", subject=host.name, text=text)


def _find_origins(access: ClusterAccess, judged: SurveyAndVerdict) -> tuple[dict[str, list[Origin]], Object]:
    """Return the origins of each host's damaged files, and kubeadm's stored configuration if that is needed."""
    survey, origins = judged.survey, {}
    with files_of(access.connections).with_own_copies() as data_files:
        access.where.tell(workspace.copies_note("To read the cluster's settings"))
        stored = StoredSettings(survey, judged.verdict.cluster_id, data_files)
        for name, faults in node.damaged_files(survey).items():
            _require_unfenced(access.connections[name])
            others = [access.connections[it.name] for it in survey.hosts if it.node and it.python and it.name != name]
            evidence, host = next(it for it in survey.hosts if it.name == name), access.connections[name]
            node_name = node.registered_name(evidence, kubelet.read(host).node)
            is_alone = len(survey.hosts) == 1 and certificates.is_alone(survey)
            root = evidence.node.containerd.root if evidence.node and evidence.node.containerd else ""
            origins[name] = file_origins.find(
                host, node_name, faults, others, stored, is_alone=is_alone, runtime_root=root
            )
        issues = any(origin.issued for found in origins.values() for origin in found)
        return origins, stored.cluster_configuration() if issues else {}


def _require_unfenced(host: Connection) -> None:
    if run := host.call(systemd.find_fencing_run, kubelet.UNIT):
        raise Refused(
            f"kubelet on {host.name} is fenced by run {run}",
            code="not-applicable",
            changed="nothing was changed",
            hint=Hint("end that run first; ", suggest("status"), " says how"),
        )


def _with_plan(report: Regeneration, origins: dict[str, list[Origin]]) -> Regeneration:
    """Add the files that can be written, and a warning for each other one. Raises Refused if there are only those."""
    pairs = [(host, origin) for host, found in origins.items() for origin in found]
    planned = [RegeneratedFile(host=host, path=it.fault.name, origin=it.text) for host, it in pairs if it.is_found]
    lost = [(host, f"{it.fault.name} on {host}: {it.text}") for host, it in pairs if not it.is_found]
    if not planned:
        problems = "; ".join(problem for _, problem in lost)
        raise Refused(f"cannot write {problems}", code="not-regenerated", changed="nothing was changed", hint=_BY_HAND)
    warnings = [
        Reason(code="file-not-regenerated", subject=host, text=f"cannot write {it}; {_BY_HAND}") for host, it in lost
    ]
    return add_warnings(replace(report, files=tuple(planned)), *warnings)


def _write_on(
    access: ClusterAccess, name: str, origins: Sequence[Origin], configuration: Object, tag: str
) -> Iterator[RegeneratedFile]:
    """Write one host's files. Those that kubeadm issues come last, because its settings are read from the others."""
    host = access.connections[name]
    # Someone may have put a file back while the prompt waited.
    origins = [origin for origin in origins if host.call(node_files.is_damaged, origin.fault.name)]
    for origin in origins:
        if origin.content:
            yield from _write_content(host, origin, tag)
    if names := [*dict.fromkeys(origin.issued for origin in origins if origin.issued)]:
        installation = _inspect(host, surveys.survey_hosts(access, in_full=False))
        for file in _issue(host, _as_repair(installation, names, configuration), names, tag):
            yield RegeneratedFile(host=name, path=file.path, origin="from kubeadm", kept=str(file.kept))
    # kubelet waits up to five minutes before it restarts a pod that keeps failing.
    host.call(systemd.restart_unless_stopped, kubelet.UNIT)


def _write_content(host: Connection, origin: Origin, tag: str) -> Iterator[RegeneratedFile]:
    for path, content in (*origin.first, (origin.fault.name, origin.content)):
        file = _locate(host, path, tag, manifest=origin.fault.kind == "manifest")
        host.call(files.write_durably, replaced_files.staged_path(file.places[0]), content)
        replaced_files.move_in(host, file, file.places[0])
        yield RegeneratedFile(host=host.name, path=file.path, origin=origin.text, kept=str(file.kept))
    if origin.fault.kind == "runtime file":
        host.call(systemd.restart_unless_stopped, supervision.runtime_unit(host, kubelet.read(host).socket))


def _locate(host: Connection, path: str, tag: str, *, manifest: bool = False) -> File:
    """Return a file to replace. kubelet would run an old manifest that was kept beside the new one."""
    place = host.call(files.resolve, Path(path))
    directory = parked_manifests.parking_dir(Path(path).parent) if manifest else place.parent
    host.call(files.make_dir, directory)
    return File(path=path, places=(place,), kept=directory / f"{place.name}.{tag}")


def _inspect(host: Connection, survey: Survey) -> Installation:
    evidence = next(it for it in survey.hosts if it.name == host.name)
    installation = kubeadm.inspect(host, evidence, next((it for it in survey.members if it.host == host.name), None))
    if installation.obstacle:
        raise RequorumError("its manifests are not from kubeadm, or its kubeadm is too old")
    name = node.registered_name(evidence, installation.setup.node)
    return replace(installation, setup=replace(installation.setup, node=name))


def _as_repair(installation: Installation, names: Sequence[str], configuration: Object) -> HostRepair:
    """Return the settings with which each certificate keeps its names and its lifetime.

    For one that is lost, they come from kubeadm's stored configuration, and from a certificate that was issued with it.
    """
    readable = {it.name: it for it in installation.issued if not it.certificate.fault and it.name != KUBELET}
    reissues, lifetimes = [], []
    for name in names:
        own = readable.get(name)
        reissues.append(Reissue(name=name, names=own.certificate.names if own else _stored_names(name, configuration)))
        if model := own or next(iter(readable.values()), None):
            seconds = repairs.lifetime_of(model, installation.clock)
            lifetimes.append(Lifetime(name=name, seconds=seconds, old_end=0, new_end=installation.clock + seconds))
    return HostRepair(
        host=installation.host, setup=installation.setup, reissues=tuple(reissues), lifetimes=tuple(lifetimes)
    )


def _stored_names(name: str, configuration: Object) -> tuple[str, ...]:
    etcd = mapping(configuration, "etcd", "local")
    if name != "apiserver":
        return tuple(etcd.get("peerCertSANs" if name == "etcd-peer" else "serverCertSANs") or ())
    endpoint = urlsplit(f"//{text(configuration, 'controlPlaneEndpoint')}").hostname
    service = f"kubernetes.default.svc.{text(configuration, 'networking', 'dnsDomain') or 'cluster.local'}"
    return tuple(filter(None, (*(mapping(configuration, "apiServer").get("certSANs") or ()), endpoint, service)))


def _issue(host: Connection, repair: HostRepair, names: Sequence[str], tag: str) -> Iterator[File]:
    """Have kubeadm issue certificates and kubeconfigs in its private directory, and move them into place."""
    with kubeadm_phases.staging(host, repair, tag, names):
        for name in names:
            kubeadm_phases.run_kubeadm(host, repair, tag, name, kubeadm_phases.issue_args(name, tag))
        for name in names:
            # The damaged file of a pair comes last, so that a rerun after an interruption issues both again.
            paths = [KUBELET_CONF] if name == KUBELET else [*repair.setup.files_of(name)]
            paths.sort(key=lambda path: host.call(node_files.is_damaged, path))
            for path in paths:
                staged = kubeadm_phases.stage_path(tag, path)
                if path.endswith(".conf"):
                    _adjust_kubeconfig(host, repair, path, staged)
                file = _locate(host, path, tag)
                replaced_files.install(host, file, staged)
                yield file


def _adjust_kubeconfig(host: Connection, repair: HostRepair, path: str, staged: Path) -> None:
    """Give a new kubeconfig the server that the old one had, and let kubelet keep rotating its own certificate."""
    (group,) = (group for group in _SAME_SERVER if Path(path).name in group)
    if server := host.call(node_files.read_server, [f"{ROOT}/{name}" for name in group]):
        host.call(kubeadm_files.set_server, staged, server)
    if path == KUBELET_CONF and host.call(files.check_exists, Path(repair.setup.kubelet_pem)):
        host.call(kubeadm_files.write_pointing_at, staged, staged, repair.setup.kubelet_pem)
