"""Splitting, expanding and quoting a unit's command line as systemd does."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from requorum.deployments.systemd import exec_line, unitfile

WORDS = st.lists(st.text(st.characters(codec="ascii", exclude_characters="\0\r\t\x0b\x0c")), max_size=5)


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("/usr/bin/etcd --name m1", ["/usr/bin/etcd", "--name", "m1"]),
        ("etcd  '--name=a b'\t\"c d\"", ["etcd", "--name=a b", "c d"]),
        ('etcd --name="a b"c', ["etcd", "--name=a bc"]),
        (r"etcd a\sb '\x41' \101 \u00e4 x\\y", ["etcd", "a b", "A", "A", "ä", "x\\y"]),
        (r'etcd "a\"b"', ["etcd", 'a"b']),
    ],
)
def test_split_handles_quotes_and_c_escapes(line: str, words: list[str]) -> None:
    assert exec_line.split(line, escapes=True) == words


@pytest.mark.parametrize("line", ["etcd 'a", 'etcd "a', "etcd a\\", r"etcd \x4", r"etcd \$a", r"etcd a\ b"])
def test_unclosed_quotes_and_invalid_escapes_are_rejected(line: str) -> None:
    with pytest.raises(ValueError):
        exec_line.split(line, escapes=True)


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["etcd", "$OPTS"], ["etcd", "--name", "m1", "--wal-dir=/a b"]),
        (["etcd", "${OPTS}"], ["etcd", "--name m1 '--wal-dir=/a b'"]),
        (["etcd", "--name=${N}-x", "--x=$N"], ["etcd", "--name=m1-x", "--x=$N"]),
        (["etcd", "$NONE", "a", "${NONE}", "b${NONE}c"], ["etcd", "a", "", "bc"]),
        (["etcd", "$$N", "a$$b", "$${N}"], ["etcd", "$N", "a$b", "${N}"]),
        (["etcd", "$N/x"], ["etcd"]),
        (["etcd", "$EMPTY", "$QUOTE"], ["etcd", "its open"]),
        (["etcd", "${N:-x}"], ["etcd", "${N:-x}"]),
    ],
)
def test_variables_expand_as_in_systemd(words: list[str], expected: list[str]) -> None:
    """A lone ``$NAME`` is split, ``${NAME}`` is not, ``$NAME`` inside a word is not expanded, and ``$$`` is ``$``."""
    values = {"OPTS": "--name m1 '--wal-dir=/a b'", "N": "m1", "EMPTY": "  ", "QUOTE": "it's open"}
    assert exec_line.expand(words, values) == expected


@given(WORDS)
def test_arguments_round_trip_through_a_command_line(words: list[str]) -> None:
    line = exec_line.join(words)
    assert "\n" not in line
    read = [word.replace("%%", "%") for word in exec_line.split(line, escapes=True)]
    assert exec_line.expand(read, {"A": "b"}) == words


UNIT = """[Unit]
ExecStart=/not/this
[Service]
# ExecStart=/nor/this
Environment="A=1 2" B=3
ExecStart=/usr/bin/etcd \\
  # a comment between
  --name 'm 1' \\
  --wal-dir=/w
Environment=
Environment=B=4
"""


def test_service_assignments_are_parsed_with_their_line_numbers() -> None:
    """Continuation lines are joined, and an empty assignment resets the earlier ones."""
    lines = unitfile.parse_assignments(UNIT, "/u")
    assert [(line.key, line.location) for line in lines] == [
        *(("Environment", "/u:5"), ("ExecStart", "/u:6")),
        *(("Environment", "/u:10"), ("Environment", "/u:11")),
    ]
    assert lines[1].value.split() == ["/usr/bin/etcd", "--name", "'m", "1'", "--wal-dir=/w"]
    assert unitfile.variable_location(lines, "B") == "/u:11"
    assert unitfile.variable_location(lines, "A") == ""
