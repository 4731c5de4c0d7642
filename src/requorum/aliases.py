"""Keep the released Python API importable under its old module paths and names.

An old path imports the current module itself, so classes keep their identity. Nothing is imported ahead of use.
This file must load on any Python 3, so that the command line can report an interpreter that is too old.
"""

import importlib
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

ALIASES = {
    "cli.commands:cli": "cli.registry:cli",
    "cli.following": "cli.next_command",
    "deployments.container.values:Run": "deployments.container.values:RunCommand",
    "deployments.hazards:inspected": "deployments.hazards:with_hazards",
    "deployments.hazards:of_config_file": "deployments.hazards:from_config_file",
    "deployments.kinds:by_hand": "deployments.kinds:manual_commands_for",
    "etcdfiles.wal.waldir:TermRun": "etcdfiles.wal.waldir:TermRange",
    "evidence.leftovers:Around": "evidence.leftovers:Leftovers",
    "evidence.leftovers:FoundFile": "evidence.leftovers:LeftoverFile",
    "evidence.leftovers:FoundFolder": "evidence.leftovers:LeftoverDir",
    "evidence.leftovers:FoundRun": "evidence.leftovers:LeftoverRun",
    "evidence.leftovers:HeldFile": "evidence.leftovers:DisplacedFile",
    "evidence.leftovers:Unread": "evidence.leftovers:UnreadPath",
    "evidence.leftovers:Written": "evidence.leftovers:ServerLogMarks",
    "evidence.model:Checked": "evidence.model:DbStatus",
    "evidence.model:CutOff": "evidence.model:TruncatedEntries",
    "evidence.model:Footing": "evidence.model:WalAlignment",
    "evidence.model:MOST_COMPACTIONS": "evidence.model:MAX_COMPACTIONS",
    "evidence.model:MergedLog": "evidence.model:MergedWal",
    "evidence.model:NOTHING": "evidence.model:NO_COMPARABLE_RECORDS",
    "evidence.model:Piece": "evidence.model:WalSlice",
    "evidence.model:Place": "evidence.model:DiskLayout",
    "evidence.model:Run": "evidence.model:IndexRange",
    "evidence.model:SHORT": "evidence.model:SHORT_END",
    "evidence.model:Stand": "evidence.model:MemberValue",
    "evidence.model:Tail": "evidence.model:ReplayResult",
    "evidence.model:TermRun": "evidence.model:TermRange",
    "evidence.shutdown_record:Disk": "evidence.shutdown_record:RecordedDisk",
    "evidence.shutdown_record:PowerOff": "evidence.shutdown_record:ShutdownRecord",
    "hosts.address": "hosts.ssh.address",
    "hosts.connection:Here": "hosts.connection:LocalConnection",
    "hosts.direct": "hosts.system.peer_transfer",
    "operations.after_recovery:finish": "operations.after_recovery:run_and_report",
    "operations.after_recovery:finish_all": "operations.after_recovery:run_and_report_all",
    "operations.after_recovery:inherit": "operations.after_recovery:inherit_hooks",
    "operations.after_recovery:inventory_of": "operations.after_recovery:load_hook_inventory",
    "operations.after_recovery:run": "operations.after_recovery:run_pending",
    "operations.blockers:age": "operations.blockers:run_age",
    "operations.check:Checked": "operations.check:CheckResult",
    "operations.check:certificates_of": "operations.check:certificates_by_host",
    "operations.check:compared": "operations.check:comparison_summary",
    "operations.check:comparison": "operations.check:compare_members",
    "operations.check:serving": "operations.check:serving_clients",
    "operations.cleanup:FLAG": "operations.cleanup:DELETE_NEWER_FLAG",
    "operations.cleanup_remains:gate": "operations.cleanup_remains:require_deletable",
    "operations.cleanup_remains:in_survey": "operations.cleanup_remains:find_in_survey",
    "operations.cron:judge": "operations.cron:check_crontab",
    "operations.evidence:Collected": "operations.evidence:EvidenceArchive",
    "operations.evidence:LINES": "operations.evidence:MAX_LOG_LINES",
    "operations.harden:ALONE": "operations.harden:RESTART_LOCK",
    "operations.harden:Hardened": "operations.harden:HardenResult",
    "operations.hosts:WAIT_STEP": "operations.hosts:RETRY_SECONDS",
    "operations.hosts:Where": "operations.hosts:HostSelection",
    "operations.hosts:World": "operations.hosts:ClusterAccess",
    "operations.hosts:absent": "operations.hosts:unavailable_hosts",
    "operations.hosts:connected": "operations.hosts:connect",
    "operations.hosts:each_cluster": "operations.hosts:select_clusters",
    "operations.hosts:find_programs": "operations.hosts:find_binaries",
    "operations.hosts:of_plan": "operations.hosts:connect_to_plan_hosts",
    "operations.hosts:opened": "operations.hosts:open_cluster",
    "operations.hosts:opened_each": "operations.hosts:open_clusters",
    "operations.hosts:programs_of_plan": "operations.hosts:binaries_for_plan",
    "operations.inspect:MOST_LISTED": "operations.inspect:MAX_LISTED",
    "operations.machines:LEAST_SECONDS": "operations.machines:MIN_WAVE_SECONDS",
    "operations.machines:OFF_SECONDS": "operations.machines:POWER_OFF_SECONDS",
    "operations.machines:silent": "operations.machines:unresponsive_hosts",
    "operations.maintain:PROBE": "operations.maintain:PROBE_WARNING",
    "operations.multi_cluster:turn_of": "operations.multi_cluster:cluster_error_context",
    "operations.operator:Silent": "operations.operator:NullObserver",
    "operations.operator:Watch": "operations.operator:ProgressObserver",
    "operations.plan:from_verdict": "operations.plan:plan_from_verdict",
    "operations.plan:gate_new": "operations.plan:require_new_file",
    "operations.plan:gate_powered_off": "operations.plan:require_powered_off",
    "operations.plan:new_run": "operations.plan:new_run_id",
    "operations.plan:obstacle": "operations.plan:recovery_obstacle",
    "operations.plan:with_members": "operations.plan:expand_powered_off",
    "operations.ready:last": "operations.ready:last_report",
    "operations.records:close": "operations.records:archive",
    "operations.records:closed": "operations.records:archived_runs",
    "operations.records:closed_plan": "operations.records:archived_plan",
    "operations.records:is_partly_back": "operations.records:is_partially_rolled_back",
    "operations.records:of": "operations.records:summarize",
    "operations.records:state_of": "operations.records:run_state",
    "operations.recover:begin": "operations.recover:start_run",
    "operations.recover:begun": "operations.recover:create_run",
    "operations.recover:by_state": "operations.recover:translate_errors",
    "operations.recover:carry_out": "operations.recover:execute_run",
    "operations.recover:gate_absent": "operations.recover:exclude_hosts",
    "operations.recover:gate_outage": "operations.recover:confirm_outage",
    "operations.recover:gate_recovery": "operations.recover:require_recovery_run",
    "operations.recover:hosts_named": "operations.recover:resolve_hosts",
    "operations.recover:not_ready": "operations.recover:service_warning_texts",
    "operations.recover:opened": "operations.recover:open_run",
    "operations.recover:remaining": "operations.recover:remaining_runbook",
    "operations.run_hosts:context_of": "operations.run_hosts:make_context",
    "operations.run_hosts:for_run": "operations.run_hosts:selection_for_run",
    "operations.run_hosts:inventory_of": "operations.run_hosts:inventory_from_plan",
    "operations.run_hosts:world_of": "operations.run_hosts:open_plan_cluster",
    "operations.shutdown:LATER": "operations.shutdown:LATER_CLUSTERS_SHARE",
    "operations.shutdown:LEAST_REACH_SECONDS": "operations.shutdown:MIN_CONNECT_SECONDS",
    "operations.shutdown:REACH": "operations.shutdown:CONNECT_SHARE",
    "operations.shutdown_checks:answering_unseen": "operations.shutdown_checks:unsurveyed_running_members",
    "operations.shutdown_checks:of_cluster": "operations.shutdown_checks:check_cluster_as_text",
    "operations.shutdown_checks:of_workers": "operations.shutdown_checks:check_workers_as_text",
    "operations.startup:COMING_SECONDS": "operations.startup:SELF_START_SECONDS",
    "operations.startup:KEPT_BACK": "operations.startup:ETCD_ONLY_NOTE",
    "operations.startup:switch_on_after": "operations.startup:start_up_after",
    "operations.survey:judged": "operations.survey:assess",
    "operations.survey:nodes_named": "operations.survey:resolve_powered_off",
    "operations.together": "operations.multi_cluster",
    "operations.workers:ask": "operations.workers:query",
    "operations.workers:describe": "operations.workers:describe_error",
    "procedures.model:Power": "procedures.model:PowerSettings",
    "procedures.values": "procedures.model",
    "proof.prove:Asked": "proof.prove:Endpoint",
    "proof.prove:Row": "proof.prove:EndpointStatus",
    "reports.plan:Planned": "reports.plan:PlanReport",
    "reports.power:Measured": "reports.power:MaintenanceAction",
    "reports.rebuild:Rebuilt": "reports.rebuild:RebuildResult",
    "reports.runs:PartLeft": "reports.runs:IncompleteHost",
    "run.fallback": "run.manual_recovery",
    "run.holdings": "run.history.data_extent",
    "run.lock": "run.state.lock",
    "run.newer": "run.engine.newer_data",
    "run.preview": "run.engine.rollback_preview",
    "run.runbook": "run.engine.runbook",
    "run.state.lock:_gone": "run.state.lock:_holder_is_dead",
    "run.state.lock:me": "run.state.lock:holder_record",
    "survey.around_values": "evidence.leftovers",
    "survey.codec": "evidence.codec",
    "survey.evidence": "evidence.model",
    "survey.poweroff_values": "evidence.shutdown_record",
    "verdict.model:Basis": "verdict.model:QuorumProof",
    "verdict.model:Witness": "verdict.model:WalSummary",
    "verdict.values": "verdict.model",
    "workbench.bench": "workbench.build",
    "workbench.build:Built": "workbench.build:BuiltSnapshot",
}
"""Maps each old name to the current one, relative to ``requorum``.

A key is an old module path, or ``module:name`` with the module's current path and the old name.
"""

_PREFIX = "requorum."


def _resolve(target: str) -> Any:
    path, _, name = target.partition(":")
    module = importlib.import_module(_PREFIX + path)
    return getattr(module, name) if name else module


class _MovedModule:
    """An import loader that resolves an old module path to the current module."""

    def __init__(self, target: str) -> None:
        self._target = target

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = _resolve(self._target)


class _WithOldNames:
    """An import loader that loads a module as usual, then adds aliases for its renamed attributes."""

    def __init__(self, loader: Any, names: "dict[str, str]") -> None:
        self._loader, self._names = loader, names

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        for name, target in self._names.items():
            setattr(module, name, _resolve(target))


class _Finder:
    """An import finder for the modules in :data:`ALIASES`."""

    def find_spec(
        self, fullname: str, path: "Sequence[str] | None", target: "ModuleType | None" = None
    ) -> "ModuleSpec | None":
        if not fullname.startswith(_PREFIX):
            return None
        module = fullname[len(_PREFIX) :]
        loader: Any
        if module in ALIASES:
            loader = _MovedModule(ALIASES[module])
            return ModuleSpec(fullname, loader)
        prefix = module + ":"
        names = {old[len(prefix) :]: new for old, new in ALIASES.items() if old.startswith(prefix)}
        spec = PathFinder.find_spec(fullname, path) if names else None
        if spec:
            loader = _WithOldNames(spec.loader, names)
            spec.loader = loader
        return spec


def install() -> None:
    """Install the import hook that keeps renamed modules and attributes importable under their old names."""
    sys.meta_path.insert(0, _Finder())
