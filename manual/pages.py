"""What all pages share, and which of them has a twin in the other language that is older."""

import hashlib
import json
from pathlib import Path

ROOT = Path(__file__).parent.parent
ETCD = "3.5.30"
"""The version that the pages are played on."""
Both = tuple[str, str]
"""A text in English and in Chinese."""
ENGLISH = 0
LANGUAGES = {ENGLISH: ".md", 1: ".zh-CN.md"}
NOTICE = "<!-- Made by ./dev docs. Change manual/, not this file. -->\n"
_EQUAL = "manual/translated.json"
"""The digests that each pair had when it last said the same."""


def _digests(root: Path) -> dict[str, list[str]]:
    chinese = sorted([*root.glob("*.zh-CN.md"), *root.glob("docs/**/*.zh-CN.md")])
    names = [
        str(path.relative_to(root)).removesuffix(".zh-CN.md") for path in chinese if NOTICE not in path.read_text()
    ]
    return {
        name: [hashlib.sha256((root / f"{name}{end}").read_bytes()).hexdigest()[:16] for end in LANGUAGES.values()]
        for name in names
    }


def older(root: Path = ROOT) -> list[str]:
    """The pages that stayed as they were while their twin changed."""
    before = json.loads((root / _EQUAL).read_text())
    return [
        f"{name}{end}"
        for name, now in _digests(root).items()
        for language, end in LANGUAGES.items()
        if name in before and now != before[name] and now[language] == before[name][language]
    ]


def are_noted(root: Path = ROOT) -> bool:
    """Whether no pair has changed since :func:`note_equal`."""
    return bool(json.loads((root / _EQUAL).read_text()) == _digests(root))


def note_equal(root: Path = ROOT) -> None:
    """Write down that every pair says the same now."""
    (root / _EQUAL).write_text(json.dumps(_digests(root), indent=1) + "\n")
