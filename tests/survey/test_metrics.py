"""Parsing a member's /metrics page."""

from requorum.survey.member import health

PAGE = """# TYPE etcd_server_id gauge
etcd_server_id{server_id="8e9e05c52164694d"} 1
etcd_server_version{server_version="3.5.30"} 1
etcd_server_has_leader 1
etcd_server_is_leader 0
etcd_server_is_learner 0
etcd_debugging_mvcc_current_revision 1.000000321e+09
etcd_server_proposals_committed_total 417
etcd_server_proposals_applied_total 416
"""


def test_values_are_parsed_including_scientific_notation() -> None:
    parsed = health.parse_metrics(PAGE)
    assert parsed is not None
    assert (parsed.member_id, parsed.version, parsed.has_leader) == (0x8E9E05C52164694D, "3.5.30", True)
    assert (parsed.revision, parsed.committed, parsed.applied) == (1_000_000_321, 417, 416)


def test_every_metric_except_is_learner_is_required() -> None:
    for line in PAGE.splitlines()[1:]:
        incomplete = PAGE.replace(line, "")
        assert (health.parse_metrics(incomplete) is None) == ("learner" not in line), line
