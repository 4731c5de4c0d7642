"""The README's recording: a real rehearsal, as an SVG in which line after line appears."""

import html
import io
import re
import tempfile
from pathlib import Path

from rich.console import Console
from rich.text import Text

from manual import terminal

COLUMNS = 100


def recorded(etcd_dir: Path) -> str:
    """Play it; raises RuntimeError if it fails."""
    with tempfile.TemporaryDirectory() as folder:
        words = ["rehearse", "--seed", "1", "--etcd-dir", str(etcd_dir)]
        code, screen = terminal.run(words, Path(folder), progress=True, columns=COLUMNS)
    if code:
        raise RuntimeError(terminal.plain(screen))
    console = Console(record=True, width=COLUMNS, file=io.StringIO())
    console.print(Text.from_ansi(f"$ ./dev rehearse\n{screen.rstrip()}"))
    svg = re.sub(r"@font-face \{.*?\}", "", console.export_svg(title="requorum", unique_id="demo"), flags=re.DOTALL)
    steps = "".join(
        f'[clip-path="url(#demo-line-{line})"] {{ animation: appear {0.4 * line:.1f}s step-end }}\n'
        for line in range(1, screen.count("\n") + 1)
    )
    return svg.replace("</style>", f"@keyframes appear {{ from {{ opacity: 0 }} }}\n{steps}</style>")


def text_of(svg: str) -> str:
    """What a recording shows."""
    return html.unescape(" ".join(re.findall(r"<text[^>]*>([^<]*)", svg)))
