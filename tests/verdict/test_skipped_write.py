"""A db that skips a write voids the loss bound only if its member may have run on it."""

from dataclasses import replace

import pytest

from requorum.verdict.decide import decide
from tests.helpers.evidence import db, log, member, sound, survey


@pytest.mark.parametrize("ran_on", [True, False])
def test_old_db_that_skips_a_write(ran_on):
    wal = log(3, 100)
    if ran_on:
        wal = replace(wal, refusals=("the .snap file is ahead",), refusal_codes=("snap-ahead-of-db",))
    verdict = decide(survey(sound(1), sound(2), member(3, db(50, applied=49), wal)))
    assert verdict.sources[0].loss.known != ran_on
