"""A finding or warning that applies to several members is printed once."""

import pytest

from requorum.base.messages.long_lists import group_subjects, grouped_fixes, grouped_warnings
from requorum.base.messages.reasons import Reason


def test_equal_findings_are_merged_in_order() -> None:
    findings = [("m1", "full"), ("m2", "slow"), ("m3", "full"), ("m1", "full")]
    assert group_subjects(findings) == [("m1, m3", "full"), ("m2", "slow")]


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ("{0}: powered off", ["m1, m2: powered off"]),
        ("{0} is off", ["m1 is off (the same applies to m2)"]),
        ("{0} is off; replace {0}", ["m1 is off; replace m1", "m2 is off; replace m2"]),
        ("{0}0 is off", ["m10 is off", "m20 is off"]),
        ("a member is off", ["a member is off", "a member is off"]),
    ],
)
def test_warnings_merge_only_if_they_differ_in_the_leading_subject(template: str, expected: list[str]) -> None:
    reasons = [Reason(code="member-off", subject=name, text=template.format(name)) for name in ("m1", "m2")]
    assert grouped_warnings(reasons) == expected


@pytest.mark.parametrize(
    ("fixes", "expected"),
    [
        (["on a, run `x`", "on b, run `x`", "on c, run `x`"], ["on a, b and c, run `x`"]),
        (["on a, run `x`; see y; on b, run `x`; see y"], ["on a and b, run `x`; see y"]),
        (["on a, run `x`", "on b, run `x y`"], ["on a, run `x`", "on b, run `x y`"]),
        (["on a, run x; on b, run xy"], ["on a, run x; on b, run xy"]),
        (["on a, stop", "on b, mount", "on c, stop"], ["on a, stop", "on b, mount", "on c, stop"]),
        (
            ["on a, stop; then on b, stop; then on a, mount; then on b, mount; then wait"],
            ["on a and b in turn, stop; then on a and b in turn, mount; then wait"],
        ),
        (
            ["replace /a.pem on m1 with x", "replace /b.pem on m2 with y", "replace /c.pem on m3 with x"],
            ["replace /a.pem on m1 and /c.pem on m3 with x", "replace /b.pem on m2 with y"],
        ),
        (["run `sign a.pem now`", "run `sign b.pem now`"], ["run `sign a.pem now`", "run `sign b.pem now`"]),
        (["", "add memory", "add memory"], ["add memory"]),
    ],
)
def test_a_step_is_stated_once_for_its_hosts(fixes, expected):
    assert grouped_fixes(fixes) == expected
