"""No message formats a name or a path into a suggested command without quoting it."""

import ast
import re
from pathlib import Path

import requorum
from requorum.cli.terminal import wrapping

SOURCE = Path(requorum.__file__).parent
QUOTED = re.compile(r"(?<![\w.])(shellwords\.)?(quote|join|operand)\(|(\b|_)(quoted|flags)$")
"""A call of requorum.shell.shellwords, or a variable that is named for holding its result."""
HARMLESS = re.compile(r"(\b|_)(run|pid|fd|seed|bump|revision|writes|seconds|[A-Z_]{2,})\b[^.]*$")
"""Numbers, constants, and run names, which are validated where they enter."""
OPTION = re.compile(r"(?<![\w-])(--(without|with|powered-off|source|snapshot|cluster|confirm|hosts)|-i) $")
"""An option that a hint suggests without its command."""


def unquoted(tree):
    """Yield each expression that an f-string puts into a command as it is."""
    for string in ast.walk(tree):
        if not isinstance(string, ast.JoinedStr):
            continue
        text, fields = "", []
        for part in string.values:
            if isinstance(part, ast.FormattedValue) and not part.format_spec:
                fields.append((len(text), part.value))
            text += part.value if isinstance(part, ast.Constant) else "/X"
        spans = [(command.start, command.end) for command in wrapping.find_commands(text) if command.program != "etcd"]
        if re.match(r"(chmod|chown|cp|kill|ln|mkdir|mount|mv|rm) [-/]", text):  # a command that is marked later
            spans.append((0, len(text)))
        for offset, value in fields:
            inside = OPTION.search(text[:offset]) or any(start < offset < end for start, end in spans)
            if inside and not QUOTED.search(code := ast.unparse(value)) and not HARMLESS.search(code):
                yield value


def test_the_check_finds_an_unquoted_name():
    code = 'f"{host} is full: `mv {path} {quote(other)}`, or pass --without {member.name}"'
    assert list(map(ast.unparse, unquoted(ast.parse(code)))) == ["path", "member.name"]


def test_every_name_in_a_suggested_command_is_quoted():
    violations = [
        f"{path.relative_to(SOURCE)}:{value.lineno}: {ast.unparse(value)}"
        for path in sorted(SOURCE.rglob("*.py"))
        if not path.match("ssh/client.py")  # its ProxyCommand is run, not printed
        for value in unquoted(ast.parse(path.read_text()))
    ]
    assert not violations, "\n".join(violations)
