"""Build the environment variables that describe a run to its hooks.

Variables named ``REQUORUM_<COMMAND>_<OPTION>`` set CLI options, and a hook may call requorum. No command is named
``hook``, so the prefix ``REQUORUM_HOOK_`` cannot set an option by accident.
"""

import re

from requorum.reasons import reasons_of
from requorum.run.state.journal import Journal
from requorum.run.steps.common import verify
from requorum.run.steps.power import verify_startup
from requorum.warning_codes import WarningCode

PREFIX = "REQUORUM_HOOK_"
MARKER = f"{PREFIX}RUN"
"""The environment variable that identifies processes started by a hook."""
_UNSAFE = re.compile(r"[^A-Za-z0-9._:/+@-]")
_MAX_LENGTH = 200
_UNCOUNTED: tuple[WarningCode, ...] = (
    "loss-unproven",
    "divergent-writes-lost",
    "seen-revision-lost",
    "v2-keys-dropped",
)
"""Warning codes indicating that the number of lost writes may exceed the plan's ``loss_at_most``."""


def environment(journal: Journal, hook: str) -> dict[str, str]:
    """Return the environment variables for a hook, with empty strings for unknown values.

    All values are sanitized, because some come from the hosts.
    """
    plan = journal.plan
    startup_check = verify_startup.STEP.result_in(journal)
    proof = startup_check.proof if startup_check else verify.STEP.result_in(journal)
    loss, lost_max = _loss(journal)
    facts = {
        "NAME": hook,
        "RUN": plan.run,
        "KIND": plan.kind.replace(" ", "-"),
        "CLUSTER": plan.cluster.rpartition("-")[0],
        "CLUSTER_ID": proof.cluster_id if proof else "",
        "REVISION": proof.revision if proof else "",
        "BUMP": plan.bump,
        "SOURCE": plan.source.id if plan.source else "",
        "LOSS": loss,
        "LOST_MAX": lost_max,
    }
    return {PREFIX + name: _UNSAFE.sub("_", str(value))[:_MAX_LENGTH] for name, value in facts.items()}


def _loss(journal: Journal) -> tuple[str, str]:
    """Return the values of the LOSS and LOST_MAX hook variables.

    LOST_MAX is the proven maximum number of lost writes, or empty if no maximum is proven.
    """
    plan = journal.plan
    if plan.switches:
        return "", ""  # a startup computes no loss, and may follow a recovery that had one
    # A rollback's count can be an estimate, so it is not added to a proven bound.
    uncounted = plan.rolled_back_writes or any(reason.code in _UNCOUNTED for reason in reasons_of(plan))
    if uncounted or plan.loss_at_most < 0 or plan.unproven or (plan.source and plan.source.loss.unproven):
        return "unknown", ""
    return "bounded" if plan.loss_at_most else "none", str(plan.loss_at_most)
