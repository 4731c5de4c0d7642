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
COMMAND_BUILDERS = ("suggest", "shellwords.requorum", "_canceled_error")


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        (
            f"hint: `requorum resume {RUN} --without node3` continues, and `requorum rollback {RUN}` undoes it",
            [f"resume {RUN} --without node3", f"rollback {RUN}"],
        ),
        ("run `requorum member replace all` to add it", ["member replace all"]),
        ("run `requorum recover -i 'a `b` c'`, or wait", ["recover -i 'a `b` c'"]),
        ("  next: requorum recover -i 'my hosts,  old.ini'   # once", ["recover -i 'my hosts,  old.ini'"]),
        ("$ requorum shutdown --cluster all # both", ["shutdown --cluster all"]),
        ("  requorum resume RUN     Continue the run.", ["resume RUN"]),
        ("    [m1] requorum survey -o json > a && b", ["survey -o json"]),
        ("error: requorum overwrites nothing", []),
        (f"fenced by requorum run {RUN}; requorum runs kubectl; requorum 0.2.0; /x/etcd.requorum is kept", []),
    ],
)
def test_marked_commands_are_found(message, expected):
    assert suggested.commands(message) == [f"requorum {command}" for command in expected]
    suggested.check(message)


INVALID_SUGGESTIONS = [
    "stop it with requorum fence, then wait",
    f"requorum resume {RUN} goes on",
    f"run `requorum resume {RUN} --withot node3` to continue",
    "requorum resume",
    f"requorum resume {RUN} --without",
    f"requorum resume {RUN} --without --yes",
    f"requorum resume {RUN} {RUN}",
    f"requorum resume {RUN} -i …",
    "run `requorum member replace`, then check",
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


def is_option_list(node):
    return isinstance(node, ast.Starred) and "operands" not in ast.unparse(node)


def literals(node):
    """Yield the line and text of each string under a node, except docstrings. Interpolated values become NAME."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return
    if isinstance(node, ast.JoinedStr):
        yield node.lineno, "".join(part.value if isinstance(part, ast.Constant) else "NAME" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.lineno, node.value
    elif isinstance(node, ast.Call) and ast.unparse(node.func) in COMMAND_BUILDERS:
        words = [word.value if isinstance(word, ast.Constant) else "NAME" for word in node.args]
        if words and "NAME" not in words[: 2 if words[0] in ("backup", "fleet") else 1]:
            words = [word for word, arg in zip(words, node.args, strict=True) if not is_option_list(arg)]
            yield node.lineno, " ".join(["requorum", *words])
    else:
        for child in ast.iter_child_nodes(node):
            yield from literals(child)


def test_every_command_in_the_source_is_valid():
    """This covers messages that no other test triggers."""
    problems, count = [], 0
    for path in sorted(SOURCE.rglob("*.py")):
        source = path.read_text()
        if path.name == "json_upgrade.py" or not re.search(r"requorum |suggest\(", source):  # it has old commands
            continue
        for number, literal in literals(ast.parse(source)):
            for line in literal.split("\n"):
                line = re.sub(r"(?<=[a-z])(NAME)+", "", line)  # options that are appended if there are any
                count += len(suggested.commands(line))
                problems += [f"{path.relative_to(SOURCE)}:{number}: {fault}" for fault in suggested.faults(line)]
    assert count > 100
    assert not problems, "\n".join(problems)
