"""Recognize a backup's outermost format."""

import pytest

from requorum.etcd.mvcc import emptydb
from requorum.survey.datafiles import formats


@pytest.mark.parametrize(("kind", "start"), [("zstd", b"\x28\xb5\x2f\xfd"), ("gzip", b"\x1f\x8b\x08")])
def test_a_compressed_db_whose_magic_number_stays_in_place_is_not_taken_for_a_db(kind, start):
    """zstd leaves the literals of a db with random values uncompressed, and its header replaces the leading zeros."""
    db = emptydb.content()
    assert formats.detect(db) == formats.Format(formats.DB)
    assert formats.detect(start + db[len(start) :]) == formats.Format(kind)
