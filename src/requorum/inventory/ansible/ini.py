"""Parse Ansible's INI inventory format: ``[etcd]``, ``[etcd:children]``, ``[etcd:vars]`` and one line per host.

The format is not standard INI. Host lines are split by shell rules. A value is parsed as a Python literal if possible
(``ip_forward=True`` is a boolean, ``ansible_port=22`` an integer), and is a string otherwise.
"""

import ast
import re
import shlex
import warnings

from requorum.base.user_input import input_files
from requorum.base.user_input.input_files import Malformed, OverLimit
from requorum.inventory import limits
from requorum.inventory.ansible import document, patterns
from requorum.inventory.ansible.groups import UNGROUPED, Groups
from requorum.inventory.ansible.values import NonStringKey

_SECTION = re.compile(r"\[([^:\]\s]+)(?::(\w+))?\]\s*(?:#.*)?")
_CHILD = re.compile(r"([^:\]\s]+)\s*(?:#.*)?")
_COMMENTS = (";", "#")
_SHELL_SYNTAX = re.compile(r"""["'\\#]""")
_WORD = re.compile(r"[^ \t]+")
_PLAIN_STRING = re.compile(r"[a-z/~][\w./-]*|[0-9]+(?:\.[0-9]+){3}")
"""A pattern for names, paths and addresses. These common values can skip Python's literal parser."""


def read(raw: bytes, groups: Groups) -> None:
    """Add the hosts and groups of an INI inventory to ``groups``. Raises Malformed with the line number."""
    reader, text = _Reader(groups), document.decode(raw)
    for number, line in enumerate(map(str.strip, text.splitlines()), start=1):
        if line and not line.startswith(_COMMENTS):
            try:
                limits.INI_LINE.check(len(line))
                reader.read_line(line, number)
            except Malformed as err:
                raise document.explain_bom(text, type(err)(err.message, number)) from err
    reader.finish()


class _Reader:
    def __init__(self, groups: Groups) -> None:
        self.groups = groups
        self.group, self.kind = UNGROUPED, "hosts"
        self.undeclared: dict[str, tuple[int, list[str]]] = {}
        """Groups that are referenced but not yet declared, each with its line number and parent groups.

        The list of parents is empty if the reference is a ``[name:vars]`` section.
        """

    def read_line(self, line: str, number: int) -> None:
        section = _SECTION.fullmatch(line)
        if section is not None:
            self.start_section(self.groups.sanitize(section[1]), section[2] or "hosts", number)
        elif line.startswith("[") and line.endswith("]"):
            raise Malformed(
                f"invalid section header {line[:80]!r}: the name cannot contain spaces or special characters"
            )
        elif self.kind == "hosts":
            self.read_hosts(line)
        elif self.kind == "vars":
            key, equals, value = line.partition("=")
            if not equals:
                raise Malformed(f"expected variable = value in section [{self.group}:vars], got {line[:80]!r}")
            self.groups.set_variable(self.group, key.strip(), parse_literal(value.strip()))
        else:
            self.read_child(line, number)

    def start_section(self, group: str, kind: str, number: int) -> None:
        if kind not in ("hosts", "children", "vars"):
            raise Malformed(f"section [{group}:{kind}] has an unknown type; expected hosts, children or vars")
        self.group, self.kind = group, kind
        if group not in self.groups.groups:
            if kind == "vars":
                self.undeclared.setdefault(group, (number, []))
            self.groups.add_group(group)
        if kind != "vars":
            self.declare(group)

    def declare(self, group: str, depth: int = 0) -> None:
        if depth > input_files.MAX_DEPTH:
            raise OverLimit(f"groups are {input_files.TOO_DEEP}")
        _, parents = self.undeclared.pop(group, (0, []))
        for parent in parents:
            self.groups.add_child(parent, group)
            if self.undeclared.get(parent, (0, []))[1]:
                self.declare(parent, depth + 1)

    def read_child(self, line: str, number: int) -> None:
        match = _CHILD.fullmatch(line)
        if match is None:
            raise Malformed(f"expected a group name in section [{self.group}:children], got {line[:80]!r}")
        if match[1] in self.groups.groups:
            self.groups.add_child(self.group, match[1])
        else:
            self.undeclared.setdefault(match[1], (number, []))[1].append(self.group)

    def read_hosts(self, line: str) -> None:
        try:
            words = shlex.split(line, comments=True) if _SHELL_SYNTAX.search(line) else _WORD.findall(line)
        except ValueError as err:
            raise Malformed(f"{line[:80]!r}: {str(err).lower()}") from err
        if not words:
            raise Malformed(f"expected a host, got {line[:80]!r}")
        names, port = patterns.expand(words[0])
        if not port and words[0].strip().endswith(":"):
            raise Malformed(f"host pattern {words[0][:80]!r} ends in a colon without a port")
        if "---" in map(str.strip, names):
            raise Malformed("'---' is a YAML document marker, not a host name")
        variables: dict[str, object] = {}
        for word in words[1:]:
            key, equals, value = word.partition("=")
            if not equals:
                raise Malformed(f"expected variable=value after the host name, got {word[:80]!r}")
            variables[key] = parse_literal(value)
        self.groups.add_hosts(names, self.group, port, variables)

    def finish(self) -> None:
        for group, (number, parents) in self.undeclared.items():
            if parents:
                raise Malformed(f"section [{parents[-1]}:children] refers to undefined group {group!r}", number)
            raise Malformed(f"section [{group}:vars] sets variables for an undefined group", number)


def parse_literal(text: str) -> object:
    """Parse ``text`` as a Python literal, or return it unchanged if it is not one.

    Raises Malformed if the literal cannot be evaluated, for example because it is nested too deeply.
    """
    if _PLAIN_STRING.fullmatch(text):
        return text
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            value = _to_json_types(ast.literal_eval(text))
        str(value)  # fails for an integer that is too long to print
    except (ValueError, SyntaxError):
        return text
    except (TypeError, OverflowError, MemoryError, RecursionError) as err:
        raise Malformed(f"cannot parse the value {text[:80]!r}") from err
    input_files.check_depth(value)
    return value


def _to_json_types(value: object) -> object:
    if isinstance(value, list | tuple | set | frozenset):
        return [_to_json_types(item) for item in value]
    if isinstance(value, dict):
        return {_key(key): _to_json_types(item) for key, item in value.items()}
    if isinstance(value, bytes):
        return value.decode(errors="surrogateescape")
    if value is ...:
        return "..."
    return str(value) if isinstance(value, complex) else value


def _key(key: object) -> str:
    if isinstance(key, str):
        return key
    names = {True: "true", False: "false", None: "null"}
    return NonStringKey(names[key] if key is None or isinstance(key, bool) else str(_to_json_types(key)))
