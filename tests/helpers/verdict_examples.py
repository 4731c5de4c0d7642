"""The example verdicts from the design page and from tests/data/verdicts.txt, in the syntax of scripts.py."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
VERDICT_PAGE = (ROOT / "docs/design/verdict.md").read_text()
_STORED = re.sub(r"(?m)^#.*\n", "", (ROOT / "tests/data/verdicts.txt").read_text())
EXAMPLES = [*re.findall(r"```evidence\n(.*?)```", VERDICT_PAGE, re.DOTALL), *_STORED.strip().split("\n\n")]
