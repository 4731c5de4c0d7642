"""Import requorum with every prose literal in its source replaced, also inside f-strings.

A literal is prose if it has a letter and a space, unless it is a value of a ``Literal`` type, a regular expression, or
listed here.
"""

import ast
import importlib.machinery
import re
import sys
import zlib
from pathlib import Path

KEPT = (
    "cli/registry.py",
    "base/serialization/json_upgrade.py",
    "etcd/output.py",
    "hosts/etcd_programs/binaries.py",
    "deployments/flagnames.py",
    "deployments/valuetypes.py",
    "deployments/goyaml/document.py",
    "deployments/envfile.py",
    "hosts/system/etcd_cmdline.py",
    "base/user_input/time_grammar.py",
    "base/user_input/durations.py",
)
"""Modules that are not rewritten: those with strings from other programs or earlier releases, the grammars of
times, which are regular expressions, and the command registry, whose headings are keys.
"""

NAMES = {
    "snapshot ",
    ": db + own log",
    ": bare db",
    ": log from its first entry",
    "merged log from its first entry",
    "merged log on ",
    "'s db",
    " and ",
    "data dir",
    "member dir",
    "wal dir",
    "v2 request",
}
"""Identifiers with a space that no ``Literal`` type lists: parts of source ids and of subjects, and kinds of things."""

_LITERAL_TYPE = re.compile(r"Literal\[(.*?)\]", re.DOTALL)
_FIELD = re.compile(r"\{\w*\}|%[sd]")


def distinct(text, site):
    """Give each literal its own wording, so that no phrase is found in another."""
    return f"w{zlib.crc32(site.encode()):x} " + " ".join(_FIELD.findall(text))


def uniform(text, _site):
    """Give all literals one wording, so that no two sentences can be told apart."""
    return "w " + " ".join(_FIELD.findall(text))


WORDINGS = {"distinct": distinct, "uniform": uniform}


class _Rewriter(ast.NodeTransformer):
    def __init__(self, path, wording, names):
        self.path, self.wording, self.names = path, wording, names

    def visit_Call(self, node):
        if (
            isinstance(node.func, ast.Attribute)
            and isinstance(node.func.value, ast.Name)
            and node.func.value.id == "re"
        ):
            return node
        return self.generic_visit(node)

    def visit_Constant(self, node):
        text = node.value
        if (
            isinstance(text, str)
            and " " in text
            and re.search("[a-z]", text)
            and not set(text.split("|")) <= self.names
        ):
            node.value = self.wording(text, f"{self.path}:{node.lineno}:{text}")
        return node


def install(source: Path, wording):
    """Rewrite the package in ``source`` as it is imported. None of its modules may have been imported yet."""
    assert not any(name.partition(".")[0] == "requorum" for name in sys.modules)
    types = " ".join(values for path in source.rglob("*.py") for values in _LITERAL_TYPE.findall(path.read_text()))
    names = NAMES | set(re.findall(r'"([^"]*)"', types))

    class Loader(importlib.machinery.SourceFileLoader):
        def get_code(self, fullname):  # neither reads nor writes a .pyc
            path = Path(self.path)
            tree = ast.parse(path.read_text())
            if str(path.relative_to(source)) not in KEPT:
                tree = _Rewriter(path.relative_to(source), wording, names).visit(tree)
            return compile(tree, self.path, "exec", dont_inherit=True)

    def finder_of(directory):
        if not Path(directory).is_relative_to(source):
            raise ImportError(directory)
        return importlib.machinery.FileFinder(directory, (Loader, [".py"]))

    sys.path_hooks.insert(0, finder_of)
