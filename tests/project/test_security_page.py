"""Check that the guarantees in docs/design/security.md are backed by tests."""

import ast
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def test_every_guarantee_names_an_existing_test() -> None:
    rows = [
        line
        for block in (ROOT / "docs/design/security.md").read_text().split("\n\n")
        if "| Test |" in block
        for line in block.splitlines()[2:]
    ]
    assert len(rows) > 15
    for row in rows:
        references = re.findall(r"`(tests/[\w/]+\.py)::([\w:]+)`", row)
        assert references, row
        for path, test in references:
            node: ast.AST = ast.parse((ROOT / path).read_text())
            for name in test.split("::"):
                matches = [child for child in ast.iter_child_nodes(node) if getattr(child, "name", None) == name]
                assert matches, f"{path} has no {name}"
                node = matches[0]
