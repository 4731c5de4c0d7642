"""A WAL that is behind the shutdown record is reported with the value that went down."""

from dataclasses import replace

import pytest

from requorum.survey.evidence.shutdown_record import ShutdownRecord
from requorum.verdict.cluster.shutdown_record import describe_mismatch, disk_state
from tests.property.lives.evidence import survey_of
from tests.property.lives.history import generate_cluster


@pytest.mark.parametrize(
    ("term", "index", "expected"),
    [
        (3, 20, ""),
        (3, 19, "the WAL ends at entry 19, but at shutdown it ended at entry 20"),
        (2, 19, "the WAL ends at entry 19, but at shutdown it ended at entry 20"),
        (2, 20, "the WAL ends in term 2, but ended in term 3 at shutdown"),
        (2, 21, "the WAL ends in term 2, but ended in term 3 at shutdown"),
    ],
)
def test_the_mismatch_names_the_value_that_went_down(term, index, expected):
    life = generate_cluster(0, plain=True)
    life.bare = False  # a shutdown record needs the configuration
    member = survey_of(life).members[0]
    disk = replace(disk_state(member), term=3, index=20, commit=20)
    record = ShutdownRecord(
        cluster="test",
        cluster_id=member.known_log.cluster_id,
        run="R-1",
        serial=1,
        at="",
        by="",
        term=3,
        index=20,
        revision=disk.revision,
        disks=(disk,),
    )
    changed = replace(member, log=replace(member.known_log, last_term=term, last_index=index))
    assert describe_mismatch(changed, record) == expected
