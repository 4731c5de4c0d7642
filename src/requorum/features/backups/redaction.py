"""Remove secrets from the configuration files in a backup: units, env files, scripts, manifests and etcd's own file.

A value is removed if its name suggests a secret. An environment variable that is not etcd's is removed unless it is
plainly harmless. When in doubt, the rest of the line goes too.
"""

import re
from collections.abc import Iterator

import yaml

REMOVED = "(removed)"
_SECRET = re.compile(
    r"pass(w|phrase|code)|(?<![a-z])(pass|pw)(?![a-z])|pwd|secret|credential|creds|token|authorization|cookie|(access|api|private|license).?key"
    r"|etcdctl_user|discovery$",
    re.IGNORECASE,
)
_NOT_SECRET = re.compile(r"(-*|etcd_)(initial.cluster.token|auth.token(.ttl)?)|automount\w+", re.IGNORECASE)
_ETCD_VARIABLE = re.compile(r"(ETCD|ETCDCTL)_\w+|GO(GC|MAXPROCS|MEMLIMIT|DEBUG)")
_HARMLESS = re.compile(
    r"""["']?(/[a-z]+/[\w./-]*|\d{1,5}|\d+(\.\d+){2,3}|https?://[^/]+:\d+(,.*)?|true|false|--.*|)["']?"""
)
_NAME = re.compile(r"""(?<![\w./-])(?:(-{0,2}[A-Za-z_][\w-]*)["']?[ \t]*[=:]|(--?[A-Za-z][\w-]*)(?=\s))[ \t]*""")
_WORD = re.compile(r"""(?:"(?:\\.|[^"\\])*"|'[^']*'|\\.|[^\s"'\\])*""", re.DOTALL)
_LINE = re.compile(r"(?:\\\r?\n|[^\n])*")
_PATTERNS = (
    re.compile(r"()-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*-----|\Z)", re.DOTALL),
    re.compile(r"(://)[^\s/]+(?=@)"),
    re.compile(r"""((?:--user|\s-u|\buser add)[= ]+(?!\d+:\d+\s))(?:"[^":]*:[^"]*"|'[^':]*:[^']*'|[^\s:]+:.*)"""),
    re.compile(r"(\blogin\b.{0,200}\s-p).*"),
    re.compile(r"((?:^|\s)[#;]).*(?:pass|secret|credential|token).*", re.IGNORECASE | re.MULTILINE),
)


def remove_secrets(raw: bytes) -> bytes:
    """Return a configuration file with each secret replaced by a marker."""
    text = raw.decode("utf-16" if raw[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig", "replace")
    spans = [*_yaml_spans(text), *_assignment_spans(text)]
    spans += [(match.end(1), match.end()) for pattern in _PATTERNS for match in pattern.finditer(text)]
    parts, position = [], 0
    for start, end in sorted(spans):
        if position <= start < end:
            parts += [text[position:start], REMOVED]
        if start < end:
            position = max(position, start + len(text[start:end].rstrip()))
    return "".join([*parts, text[position:]]).encode()


def _is_secret(name: str) -> bool:
    return bool(_SECRET.search(name) and not _NOT_SECRET.fullmatch(name))


def _is_foreign(variable: str, value: str) -> bool:
    return not _ETCD_VARIABLE.fullmatch(variable) and not _HARMLESS.fullmatch(value)


def _assignment_spans(text: str) -> Iterator[tuple[int, int]]:
    for match in _NAME.finditer(text):
        name, start = match[1] or match[2], match.end()
        is_variable = name.isupper() and "=" in match[0] and text[match.start() - 1 : match.start()] != ","
        if not is_variable and not _is_secret(name):
            continue
        word = _WORD.match(text, start)
        assert word is not None
        if _is_secret(name) or _is_foreign(name, word[0]):
            line = _LINE.match(text, word.end())
            assert line is not None
            is_whole = word[0].strip("\\\n") and text[word.end() :].startswith((" \\\n", " --"))
            yield start, word.end() if is_whole else line.end()


def _yaml_spans(text: str) -> Iterator[tuple[int, int]]:
    """Yield the values that a line-by-line search would miss, if the text is YAML or JSON."""
    try:
        pending = list(yaml.compose_all(text.replace("\t", " "), yaml.SafeLoader))
    except (yaml.YAMLError, RecursionError, ValueError):
        yield from (match.span(1) for match in re.finditer(r"""\bvalue["']?:(.*)""", text))
        return
    seen = set()
    while pending:
        node = pending.pop()
        if id(node) in seen or isinstance(node, yaml.ScalarNode):
            continue
        seen.add(id(node))
        if isinstance(node, yaml.SequenceNode):
            pending += node.value
            flags = zip(map(_scalar, node.value), node.value[1:], strict=False)
            secret = [
                value
                for flag, value in flags
                if flag == "--user" or (flag.startswith("-") and "=" not in flag and _is_secret(flag))
            ]
        else:
            pending += [value for _, value in node.value]
            name = next((_scalar(value) for key, value in node.value if _scalar(key) == "name"), "")
            secret = [
                value
                for key, value in node.value
                if _is_secret(_scalar(key))
                or (name and _scalar(key) == "value" and (_is_secret(name) or _is_foreign(name, _scalar(value))))
            ]
        yield from ((value.start_mark.index, value.end_mark.index) for value in secret)


def _scalar(node: yaml.Node) -> str:
    return node.value if isinstance(node, yaml.ScalarNode) else ""
