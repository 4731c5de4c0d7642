"""What a member measures of itself, as the versions of etcd write it."""

from requorum.etcd import metrics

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


def test_figures() -> None:
    """Large numbers are written in powers of ten."""
    told = metrics.parse(PAGE)
    assert told is not None
    assert (told.member_id, told.version, told.has_leader) == (0x8E9E05C52164694D, "3.5.30", True)
    assert (told.revision, told.committed, told.applied) == (1_000_000_321, 417, 416)


def test_a_page_that_lacks_one() -> None:
    """Nothing is made up for what is not told."""
    for line in PAGE.splitlines()[1:]:
        left = PAGE.replace(line, "")
        assert (metrics.parse(left) is None) == ("learner" not in line), line
