"""A member that was restored again must not be started next to peers that began with another snapshot."""

from dataclasses import replace

import pytest

from requorum.verdict.decide import decide
from tests.helpers.evidence import db, log, member, survey


def restored(number, index, revision):
    return member(number, db(index, revision=revision), replace(log(number, index), restored_at=3))


@pytest.mark.parametrize(("revision", "started"), [(53, True), (140, False), (20, False)])
def test_member_starts_only_from_the_snapshot_that_its_peers_began_with(revision, started):
    verdict = decide(survey(restored(1, 3, revision), restored(2, 100, 150), restored(3, 100, 150)))
    assert ("m1" in verdict.start.members) == started
