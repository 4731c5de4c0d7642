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
    "etcdfiles.wal.waldir:TermRun": "etcdfiles.wal.waldir:TermRange",
    "evidence.leftovers:Around": "evidence.leftovers:Leftovers",
    "evidence.leftovers:Written": "evidence.leftovers:ServerLogMarks",
    "evidence.model:Checked": "evidence.model:DbStatus",
    "evidence.model:Footing": "evidence.model:WalAlignment",
    "evidence.model:Piece": "evidence.model:WalSlice",
    "evidence.model:Place": "evidence.model:DiskLayout",
    "evidence.model:Run": "evidence.model:IndexRange",
    "evidence.model:Stand": "evidence.model:MemberValue",
    "evidence.model:Tail": "evidence.model:ReplayResult",
    "evidence.model:TermRun": "evidence.model:TermRange",
    "hosts.address": "hosts.ssh.address",
    "hosts.connection:Here": "hosts.connection:LocalConnection",
    "hosts.direct": "hosts.system.peer_transfer",
    "operations.hosts:Where": "operations.hosts:HostSelection",
    "operations.hosts:World": "operations.hosts:ClusterAccess",
    "operations.together": "operations.multi_cluster",
    "procedures.values": "procedures.model",
    "run.fallback": "run.manual_recovery",
    "run.holdings": "run.history.data_extent",
    "run.lock": "run.state.lock",
    "run.newer": "run.engine.newer_data",
    "run.preview": "run.engine.rollback_preview",
    "run.runbook": "run.engine.runbook",
    "survey.around_values": "evidence.leftovers",
    "survey.codec": "evidence.codec",
    "survey.evidence": "evidence.model",
    "survey.poweroff_values": "evidence.shutdown_record",
    "verdict.model:Basis": "verdict.model:QuorumProof",
    "verdict.model:Witness": "verdict.model:WalSummary",
    "verdict.values": "verdict.model",
    "workbench.bench": "workbench.build",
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
    """Loads an old module path by substituting the current module."""

    def __init__(self, target: str) -> None:
        self._target = target

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = _resolve(self._target)


class _WithOldNames:
    """Loads a module with its usual loader, then adds the module's old names."""

    def __init__(self, loader: Any, names: "dict[str, str]") -> None:
        self._loader, self._names = loader, names

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        for name, target in self._names.items():
            setattr(module, name, _resolve(target))


class _Finder:
    """Handles the imports that :data:`ALIASES` mentions, and leaves all others to Python."""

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
    """Make the old names importable."""
    sys.meta_path.insert(0, _Finder())
