"""The public Python API. Each command is a function that takes plain values and returns a report.

docs/reference/python-api.md lists the entry points. Those of the features are in :mod:`requorum.features`.

These parameters mean the same in every module:

- ``at``: a ``HostSelection``, which specifies the hosts and how to connect to them
- ``world``: a ``ClusterAccess``, which holds a cluster's inventory and connections
- ``operator``: an ``Operator``, which handles confirmations and progress, so no terminal is needed
- ``judged``: a survey together with its verdict
- ``run``: the ID of a run
- ``powered_off``: hosts or members that are known to be powered off

Failures raise :class:`requorum.errors.RequorumError`, which reports what failed, what was changed, and what to do next.
For example, to survey a cluster and plan its recovery::

    from requorum.operations import hosts, plan, survey

    with hosts.open_cluster(hosts.HostSelection(hosts="node1,node2,node3")) as access:
        verdict = survey.assess(survey.survey_hosts(access, in_full=True)).verdict
        print(verdict.kind, verdict.summary)
        print(plan.plan_recovery(access).plan.summary)
"""

import importlib
from types import ModuleType

MODULES = (
    "after_recovery",
    "check",
    "cleanup",
    "cleanup_remains",
    "credentials",
    "evidence",
    "fence",
    "harden",
    "hooks",
    "hosts",
    "inspect",
    "join",
    "maintain",
    "multi_cluster",
    "operator",
    "plan",
    "ready",
    "rebuild",
    "recover",
    "recovery_stores",
    "regenerate",
    "replace",
    "rollback",
    "runs",
    "status",
    "survey",
    "undo",
)


def __getattr__(name: str) -> ModuleType:
    """Import a submodule on first use, to keep startup fast."""
    if name not in MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return importlib.import_module(f"{__name__}.{name}")


def __dir__() -> list[str]:
    return [*MODULES]
