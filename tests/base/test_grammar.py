"""Counts and lists in messages."""

from requorum.base.messages.phrases import format_count, join_names


def test_only_one_takes_the_singular():
    assert [format_count(number, "write") for number in range(3)] == ["0 writes", "1 write", "2 writes"]
    assert [format_count(number, "entry", "entries") for number in (1, 2)] == ["1 entry", "2 entries"]


def test_names_are_joined_with_a_single_and():
    assert [join_names("abc"[:length]) for length in range(4)] == ["", "a", "a and b", "a, b and c"]
