"""The screen that reports the verification of a recovered cluster."""

from requorum.base.messages.reasons import Reason, with_warnings
from requorum.cli.render.common import print_verification
from requorum.runs.verify.prove import Proof


def test_warning_shared_by_members_is_printed_once(capsys):
    problems = {"m1": "slow disk", "m2": "slow disk", "m3": "slow network"}
    reasons = [Reason(code="unspecified", subject=name, text=f"{name}: {text}") for name, text in problems.items()]
    verification = Proof(cluster_id="1", revision=7, hash="", rows=(), alarms=(), warnings=())

    print_verification(with_warnings(verification, reasons))

    assert capsys.readouterr().out.splitlines()[1:] == ["warning: m1, m2: slow disk", "warning: m3: slow network"]
