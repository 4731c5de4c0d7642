"""The CLI accepts every command that requorum suggests, and the checker detects invalid suggestions."""

import ast
import json
import re
from pathlib import Path

import pytest

import requorum
from tests import suggested

RUN = "20261226-093717-6052"
SOURCE = Path(requorum.__file__).parent
COMMAND_BUILDERS = ("format_command", "next_command.format_command", "_canceled_error")


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        (
            f"hint: requorum resume {RUN} --without node3 goes on, requorum rollback {RUN} puts everything back",
            [f"resume {RUN} --without node3", f"rollback {RUN}"],
        ),
        ("requorum member replace alpha adds it again", ["member replace alpha"]),
        ("requorum shutdown --force tries again (with --hold, nothing restarts)", ["shutdown --force"]),
        ("stop it (requorum fence), or `requorum survey -o json`.", ["fence", "survey -o json"]),
        ("  next: requorum recover -i 'my hosts, old.ini'   # once", ["recover -i 'my hosts, old.ini'"]),
        ("requorum shutdown --cluster all --dry-run -o name prints it", ["shutdown --cluster all --dry-run -o name"]),
        ("Try 'requorum resume --help' for help.", ["resume --help"]),
        (f"run `requorum resume {RUN} --without node3` to continue", [f"resume {RUN} --without node3"]),
        ("see requorum help inventory", ["help inventory"]),
        ("requorum survey DIR… reads copies; requorum check names them", ["survey DIR…", "check"]),
        ("requorum init --hosts A,B,C, or -i INVENTORY", ["init --hosts A,B,C"]),
        (f"fenced by requorum run {RUN}; requorum overwrites nothing; requorum 0.2.0; /x/etcd.requorum is kept", []),
    ],
)
def test_commands_are_extracted_from_prose(message, expected):
    assert suggested.commands(message) == [f"requorum {command}" for command in expected]
    suggested.check(message)


INVALID_SUGGESTIONS = [
    f"requorum resume {RUN} --withot node3 goes on",
    f"run `requorum resume {RUN} --withot node3` to continue",
    "requorum resume goes on",
    f"requorum resume {RUN} --without goes on",
    f"requorum resume {RUN} --without --yes",
    f"requorum resume {RUN} {RUN}",
    f"requorum resume {RUN} -i … goes on",
    "requorum member replace, then check",
    "requorum member remove etcd3",
    "requorum survey -o xml",
    "requorum survey --wait soon",
    "requorum recover --seen-revision -1",
    "requorum recovr starts them",
    f"requorum undo {RUN}",
]


@pytest.mark.parametrize("message", INVALID_SUGGESTIONS)
def test_invalid_command_is_detected_in_every_output_format(message):
    for output in (
        f"error: stopped\nhint: {message}\n",
        f"\x1b[1mhint:\x1b[0m {message.replace(' ', ' ' + chr(92) + chr(13) + chr(10) + '  ', 1)}\r\n",
        json.dumps({"findings": [{"text": f'"a"\n{message}'}]}, indent=2),
        json.dumps({"event": "error", "hint": message}) + "\n{}\n",
        f"schema: requorum/Check/v1\ntext: {message.replace(' ', chr(10) + '  ', 1)}\n",
        f"<!doctype html><li>{message.replace('requorum', '<span>requorum</span>')}</li>",
    ):
        with pytest.raises(AssertionError, match="does not work"):
            suggested.check(output)


def literals(node):
    """Yield the line and text of each string under a node, except docstrings. Interpolated values become NAME."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return
    if isinstance(node, ast.JoinedStr):
        yield node.lineno, "".join(part.value if isinstance(part, ast.Constant) else "NAME" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.lineno, node.value
    elif isinstance(node, ast.Call) and ast.unparse(node.func) in COMMAND_BUILDERS:
        words = [word.value if isinstance(word, ast.Constant) else "" for word in node.args]
        if words and all(words):
            yield node.lineno, " ".join(["requorum", *words])
    else:
        for child in ast.iter_child_nodes(node):
            yield from literals(child)


def test_every_command_in_the_source_is_valid():
    """This covers messages that no other test triggers."""
    problems, count = [], 0
    for path in sorted(SOURCE.rglob("*.py")):
        source = path.read_text()
        if path.name == "legacy.py" or "requorum " not in source:  # legacy.py recognizes what old versions wrote
            continue
        for number, literal in literals(ast.parse(source)):
            for line in literal.split("\n"):
                line = re.sub(r"(?<=[a-z])(NAME)+", "", line)  # options that are appended if there are any
                count += len(suggested.commands(line))
                problems += [f"{path.relative_to(SOURCE)}:{number}: {fault}" for fault in suggested.faults(line)]
    assert count > 100
    assert not problems, "\n".join(problems)
