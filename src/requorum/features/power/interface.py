"""What the core uses of shutdowns and startups: their steps, and the check of the UPS hook."""

from requorum.features.power.steps.verify_startup import STEP as VERIFY_STARTUP
from requorum.features.power.ups import findings as ups_findings

__all__ = ["STEPS", "VERIFY_STARTUP", "ups_findings"]

STEPS = {
    "back up": "features.power.steps.back_up",
    "cordon": "features.power.steps.cordon",
    "drain": "features.power.steps.drain",
    "settle": "features.power.steps.quiesce",
    "certify": "features.power.steps.record_state",
    "switch on": "features.power.steps.start_etcd",
    "stop apiservers": "features.power.steps.stop_apiservers",
    "stop controllers": "features.power.steps.stop_controllers",
    "stop etcd": "features.power.steps.stop_etcd",
    "stop kubelets": "features.power.steps.stop_kubelets",
    "uncordon": "features.power.steps.uncordon",
    "prove return": "features.power.steps.verify_startup",
    "wait for workloads": "features.power.steps.wait_for_workloads",
}
"""The module of each step kind, as in :mod:`requorum.runs.engine.registry`."""
