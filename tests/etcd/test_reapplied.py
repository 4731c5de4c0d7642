"""Entries that were applied twice are told apart from writes that a client repeated."""

from random import Random

from requorum.etcd import messages, protowire
from requorum.etcd.replay.simulate import Written
from requorum.survey.readers.applied_index import count_surplus


def _surplus(written, applied, *, skipped=0, compacted=0):
    """Check a db that ran the puts ``applied`` against a WAL with ``written``, minus its first ``skipped`` entries."""
    entries = [
        messages.Entry(
            term=2, index=index, type=0, data=protowire.bytes_field(4, protowire.bytes_field(1, b"%d" % key))
        )
        for index, key in enumerate(written, 1)
    ]
    rows = [
        Written(at + 2, 0, False, messages.KeyValue(b"%d" % key, 0, at + 2, 0, b"", 0))
        for at, key in enumerate(applied)
        if key not in applied[at + 1 : compacted]
    ]
    return count_surplus(reversed(rows), len(applied) + 1, entries[skipped:], begins_empty=not skipped)[0]


def test_repeated_client_writes_are_no_surplus():
    rng = Random(1)
    for _ in range(500):
        keys = rng.choices(range(rng.randint(1, 30)), k=30)
        assert not _surplus(keys, keys, skipped=rng.randrange(20), compacted=rng.randrange(30))


def test_entries_applied_twice_are_found_even_after_compaction():
    keys = [*range(30)]
    for compacted in (0, 35):
        assert _surplus(keys, keys[:20] + keys[15:], skipped=5, compacted=compacted) == 5


def test_writes_that_no_entry_explains_are_no_surplus():
    assert not _surplus([*range(30)], [*range(40)])


def test_interrupted_second_pass_is_found():
    keys = [*range(30)]
    assert _surplus(keys, keys + keys[10:18], skipped=5) == 8
