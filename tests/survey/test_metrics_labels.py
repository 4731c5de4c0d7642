"""Malformed labels in a member's metrics."""

from requorum.survey.member import health

REQUIRED_METRICS = """etcd_server_id{server_id="8e9e05c52164694d"} 1
etcd_server_version{server_version="3.5.30"} 1
etcd_server_has_leader 1
etcd_server_is_leader 0
etcd_debugging_mvcc_current_revision 100
etcd_server_proposals_committed_total 417
etcd_server_proposals_applied_total 416
"""


def test_unterminated_label_does_not_hide_the_following_lines():
    page = REQUIRED_METRICS + 'etcd_other{name="open\netcd_server_is_learner 1\nclosed"} 1\n'
    assert health.parse_metrics(page).learner
