"""Parsing and printing HOST:/PATH."""

import pytest

from requorum.hosts.location import Location, parse_location

HOSTS = ("node1", "10.0.0.2")


@pytest.mark.parametrize(
    ("text", "expected", "absolute"),
    [
        ("node1:/var/backups/a.db", Location("node1", "/var/backups/a.db"), True),
        ("10.0.0.2:/a:b", Location("10.0.0.2", "/a:b"), True),
        ("node1:a.db", Location("node1", "a.db"), False),
        ("node9:/a.db", Location("", "node9:/a.db"), False),
        ("/var/a:b.db", Location("", "/var/a:b.db"), True),
        ("a.db", Location("", "a.db"), False),
        ("", Location("", ""), False),
    ],
)
def test_prefix_is_a_host_only_if_known_and_the_text_round_trips(text: str, expected: Location, absolute: bool) -> None:
    location = parse_location(text, HOSTS)
    assert location == expected
    assert location.is_absolute == absolute
    assert str(location) == text
