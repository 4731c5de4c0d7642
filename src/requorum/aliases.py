"""Keep the released Python API importable under its old module paths and names.

An old path imports the current module itself, so classes keep their identity. Modules are imported only on demand. This
file must load on any Python 3, so that the command line can report an interpreter that is too old.
"""

import functools
import importlib
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

ALIASES = {
    "abridge": "messages.long_lists",
    "backups.archive.points": "backups.timelines.points",
    "cli.commands:cli": "cli.registry:cli",
    "cli.following": "proof.next_step",
    "code_tables": "messages.code_tables",
    "decoding": "serialization.decoding",
    "deployments.container.values:Run": "deployments.container.values:RunCommand",
    "deployments.hazards:inspected": "deployments.hazards:with_hazards",
    "deployments.hazards:of_config_file": "deployments.hazards:from_config_file",
    "deployments.kinds:by_hand": "deployments.kinds:manual_commands_for",
    "deployments.process.values:NamedProcess": "deployments.process.values:ProcessSpec",
    "deployments.process.values:ProcessSpec.as_written": "deployments.process.values:ProcessSpec.to_inventory",
    "deployments.process.values:ProcessSpec.read": "deployments.process.values:ProcessSpec.from_inventory",
    "deployments.process.values:ProcessSpec.unseen": "deployments.process.values:ProcessSpec.assumed_deployment",
    "deployments.staticpod.values:NamedPod": "deployments.staticpod.values:StaticPodSpec",
    "deployments.staticpod.values:StaticPodSpec.as_written": "deployments.staticpod.values:StaticPodSpec.to_inventory",
    "deployments.staticpod.values:StaticPodSpec.read": "deployments.staticpod.values:StaticPodSpec.from_inventory",
    "deployments.staticpod.values:StaticPodSpec.unseen": "deployments.staticpod.values:StaticPodSpec.assumed_deployment",
    "deployments.systemd.values:NamedUnit": "deployments.systemd.values:UnitSpec",
    "deployments.systemd.values:UnitSpec.as_written": "deployments.systemd.values:UnitSpec.to_inventory",
    "deployments.systemd.values:UnitSpec.read": "deployments.systemd.values:UnitSpec.from_inventory",
    "deployments.systemd.values:UnitSpec.unseen": "deployments.systemd.values:UnitSpec.assumed_deployment",
    "error_codes": "messages.error_codes",
    "etcdfiles.mvcc.digests:Digests.marks": "etcdfiles.mvcc.digests:Digests.checkpoints",
    "etcdfiles.wal.scan:Scan.at": "etcdfiles.wal.scan:Scan.offset",
    "etcdfiles.wal.scan:Scan.bad": "etcdfiles.wal.scan:Scan.bad_blocks",
    "etcdfiles.wal.scan:Scan.behind": "etcdfiles.wal.scan:Scan.broken_tail_bytes",
    "etcdfiles.wal.scan:Scan.broken_end": "etcdfiles.wal.scan:Scan.report_tail",
    "etcdfiles.wal.scan:Scan.end_here": "etcdfiles.wal.scan:Scan.stop_at",
    "etcdfiles.wal.scan:Scan.fault": "etcdfiles.wal.scan:Scan.report",
    "etcdfiles.wal.scan:Scan.follower_agrees": "etcdfiles.wal.scan:Scan.chain_continues",
    "etcdfiles.wal.scan:Scan.frame": "etcdfiles.wal.scan:Scan.parse_frame",
    "etcdfiles.wal.scan:Scan.left": "etcdfiles.wal.scan:Scan.budget",
    "etcdfiles.wal.scan:Scan.of_no_type": "etcdfiles.wal.scan:Scan.parse_untyped",
    "etcdfiles.wal.scan:Scan.quick": "etcdfiles.wal.scan:Scan.parse_fast",
    "etcdfiles.wal.scan:Scan.record": "etcdfiles.wal.scan:Scan.parse_record",
    "etcdfiles.wal.scan:Scan.settle": "etcdfiles.wal.scan:Scan.wait_for_writer",
    "etcdfiles.wal.scan:Scan.settled": "etcdfiles.wal.scan:Scan.waited_at",
    "etcdfiles.wal.scan:Scan.stated": "etcdfiles.wal.scan:Scan.frame_size",
    "etcdfiles.wal.scan:Scan.tell_unreadable": "etcdfiles.wal.scan:Scan.report_unreadable",
    "etcdfiles.wal.scan:Scan.torn": "etcdfiles.wal.scan:Scan.is_torn",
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
    "grammar": "messages.phrases",
    "hosts.address": "hosts.ssh.address",
    "hosts.connection:Connections.begin": "hosts.connection:Connections.start_logins",
    "hosts.connection:Here": "hosts.connection:LocalConnection",
    "hosts.direct": "hosts.system.peer_transfer",
    "input_files": "user_input.input_files",
    "inventory.inventory:Inventory.called": "inventory.inventory:Inventory.cluster_option",
    "inventory.inventory:Inventory.folder": "inventory.inventory:Inventory.directory",
    "label_selectors": "user_input.label_selectors",
    "labels": "messages.display_names",
    "legacy": "serialization.json_upgrade",
    "operations.backup.admission:covering": "backups.due:covering",
    "operations.backup.admission:recent": "backups.due:recent",
    "operations.backup.prune_plan": "backups.prune_plan",
    "operations.backup.publish": "backups.publish",
    "operations.backup.schedule.environment": "backups.schedule.environment",
    "operations.backup.schedule.node_files": "backups.schedule.node_files",
    "operations.backup.schedule.units": "backups.schedule.units",
    "operations.blockers": "operations.support.blockers",
    "operations.cron": "operations.support.cron",
    "operations.machines": "operations.support.machines",
    "operations.rebuild_for": "operations.support.rebuild_for",
    "operations.records": "operations.support.records",
    "operations.restore_run": "operations.support.restore_run",
    "operations.run_hosts": "operations.support.run_hosts",
    "operations.unused_snapshots": "operations.support.unused_snapshots",
    "operations.ups": "operations.support.ups",
    "operations.workers": "operations.support.workers",
    "operations.after_recovery:finish": "operations.after_recovery:run_and_report",
    "operations.after_recovery:finish_all": "operations.after_recovery:run_and_report_all",
    "operations.after_recovery:inherit": "operations.after_recovery:inherit_hooks",
    "operations.after_recovery:inventory_of": "operations.after_recovery:load_hook_inventory",
    "operations.after_recovery:run": "operations.after_recovery:run_pending",
    "operations.support.blockers:age": "operations.support.blockers:run_age",
    "operations.check:Checked": "operations.check:CheckResult",
    "operations.check:certificates_of": "operations.check:certificates_by_host",
    "operations.check:compared": "operations.check:comparison_summary",
    "operations.check:comparison": "operations.check:compare_members",
    "operations.check:serving": "operations.check:serving_clients",
    "operations.cleanup:FLAG": "operations.cleanup:DELETE_NEWER_FLAG",
    "operations.cleanup_remains:gate": "operations.cleanup_remains:require_deletable",
    "operations.cleanup_remains:in_survey": "operations.cleanup_remains:find_in_survey",
    "operations.support.cron:judge": "operations.support.cron:check_crontab",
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
    "operations.support.machines:LEAST_SECONDS": "operations.support.machines:MIN_WAVE_SECONDS",
    "operations.support.machines:OFF_SECONDS": "operations.support.machines:POWER_OFF_SECONDS",
    "operations.support.machines:silent": "operations.support.machines:unresponsive_hosts",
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
    "operations.support.records:close": "operations.support.records:archive",
    "operations.support.records:closed": "operations.support.records:archived_runs",
    "operations.support.records:closed_plan": "operations.support.records:archived_plan",
    "operations.support.records:is_partly_back": "operations.support.records:is_partially_rolled_back",
    "operations.support.records:of": "operations.support.records:summarize",
    "operations.support.records:state_of": "operations.support.records:run_state",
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
    "operations.support.run_hosts:context_of": "operations.support.run_hosts:make_context",
    "operations.support.run_hosts:for_run": "operations.support.run_hosts:selection_for_run",
    "operations.support.run_hosts:inventory_of": "operations.support.run_hosts:inventory_from_plan",
    "operations.support.run_hosts:world_of": "operations.support.run_hosts:open_plan_cluster",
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
    "operations.support.workers:ask": "operations.support.workers:query",
    "operations.support.workers:describe": "operations.support.workers:describe_error",
    "output_files": "user_input.output_files",
    "polling": "runtime.polling",
    "private_dirs": "runtime.private_dirs",
    "procedures.model:Power": "procedures.model:PowerSettings",
    "procedures.names:Node.answers": "procedures.names:Node.reachable",
    "procedures.values": "procedures.model",
    "proof.prove:Asked": "proof.prove:Endpoint",
    "proof.prove:Row": "proof.prove:EndpointStatus",
    "reasons": "messages.reasons",
    "reports.plan:Planned": "reports.plan:PlanReport",
    "reports.power:Measured": "reports.power:MaintenanceAction",
    "reports.rebuild:Rebuilt": "reports.rebuild:RebuildResult",
    "reports.runs:PartLeft": "reports.runs:IncompleteHost",
    "run.context": "run.support.context",
    "run.fallback": "run.manual_recovery",
    "run.holdings": "run.history.data_extent",
    "run.journal": "run.state.journal",
    "run.lock": "run.state.lock",
    "run.newer": "run.engine.newer_data",
    "run.preview": "run.engine.rollback_preview",
    "run.runbook": "run.engine.runbook",
    "run.state.journal:Journal.folder": "run.state.journal:Journal.directory",
    "run.state.journal:Journal.host_of": "run.state.journal:Journal.connection_to",
    "run.state.journal:Journal.last_sign": "run.state.journal:Journal.last_activity",
    "run.state.journal:Journal.succeed": "run.state.journal:Journal.record_takeover",
    "run.state.lock:_gone": "run.state.lock:_holder_is_dead",
    "run.state.lock:me": "run.state.lock:holder_record",
    "run.support.context:Context.asked": "run.support.context:Context.clients",
    "run.support.context:Context.asked_of": "run.support.context:Context.client_of",
    "run.support.context:Context.begun": "run.support.context:Context.begun_steps",
    "run.support.context:Context.behind": "run.support.context:Context.following_runs",
    "run.support.context:Context.caught_up": "run.support.context:Context.on_catch_up",
    "run.support.context:Context.dead": "run.support.context:Context.down_reason",
    "run.support.context:Context.go_on": "run.support.context:Context.check_interrupt",
    "run.support.context:Context.holder": "run.support.context:Context.hold_fence",
    "run.support.context:Context.least_revision": "run.support.context:Context.min_revision",
    "run.support.context:Context.leaving": "run.support.context:Context.newly_left_out",
    "run.support.context:Context.moved": "run.support.context:Context.on_transfer",
    "run.support.context:Context.programs": "run.support.context:Context.local_binaries",
    "run.support.context:Context.saving": "run.support.context:Context.snapshot_tasks",
    "run.support.context:Context.tools": "run.support.context:Context.binaries_of",
    "run.support.context:Context.waiting": "run.support.context:Context.blocked_since",
    "run.support.context:Context.work": "run.support.context:Context.work_dir",
    "shell_scripts": "shell.shell_scripts",
    "shellwords": "shell.shellwords",
    "state": "runtime.state",
    "suggestion": "messages.suggestion",
    "survey.around_values": "evidence.leftovers",
    "survey.codec": "evidence.codec",
    "survey.copies": "datafiles.copies",
    "survey.endpoint": "survey.member.endpoint",
    "survey.evidence": "evidence.model",
    "survey.member.endpoint:Endpoint.tools": "survey.member.endpoint:Endpoint.binaries",
    "survey.poweroff_values": "evidence.shutdown_record",
    "typed": "user_input.times_and_names",
    "verdict.model:Basis": "verdict.model:QuorumProof",
    "verdict.model:Witness": "verdict.model:WalSummary",
    "verdict.values": "verdict.model",
    "warning_codes": "messages.warning_codes",
    "workbench.audit:Ahead": "workbench.audit:PrecomputedDigests",
    "workbench.audit:PrecomputedDigests.read": "workbench.audit:PrecomputedDigests.digests",
    "workbench.bench": "workbench.build",
    "workbench.build:Built": "workbench.build:BuiltSnapshot",
    "yaml_writer": "serialization.yaml_writer",
}
"""Maps each old name to the current one, relative to ``requorum``.

A key is ``old_module``, ``module:old_name`` or ``module:Class.old_attribute``. In the last two forms, ``module`` and
``Class`` are the current names.
"""

_PREFIX = "requorum."


def _resolve(target: str) -> Any:
    path, _, name = target.partition(":")
    module = importlib.import_module(_PREFIX + path)
    return getattr(module, name) if name else module


class _RenamedAttribute:
    """A descriptor that forwards an attribute's old name to its current name."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type) -> Any:
        return getattr(owner, self._name, self) if instance is None else getattr(instance, self._name)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self._name, value)


def _alias_attribute(cls: Any, old: str, current: str) -> None:
    """Make ``old`` an alias of the attribute ``current``. For a dataclass field, the constructor accepts both names."""
    setattr(cls, old, _RenamedAttribute(current))
    if current not in getattr(cls, "__dataclass_fields__", ()):
        return
    init = cls.__init__

    @functools.wraps(init)
    def init_with_alias(self: object, *args: object, **kwargs: object) -> None:
        if old in kwargs:
            kwargs[current] = kwargs.pop(old)
        init(self, *args, **kwargs)

    cls.__init__ = init_with_alias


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
            owner, _, attribute = name.partition(".")
            if attribute:
                _alias_attribute(getattr(module, owner), attribute, target.rpartition(".")[2])
            else:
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
