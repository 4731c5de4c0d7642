"""Record a rehearsal as an animated SVG for the README."""

import html
import io
import re
import tempfile
from pathlib import Path

from rich.console import Console
from rich.text import Text

from manual import terminal

COLUMNS = 100


def record_svg(etcd_dir: Path) -> str:
    """Run a rehearsal and return its output as an animated SVG. Raises RuntimeError if the rehearsal fails."""
    with tempfile.TemporaryDirectory() as directory:
        args = ["rehearse", "--seed", "1", "--etcd-dir", str(etcd_dir)]
        exit_code, screen = terminal.run(args, Path(directory), etcd_dir, progress=True, columns=COLUMNS)
    if exit_code:
        raise RuntimeError(terminal.strip_colors(screen))
    console = Console(record=True, width=COLUMNS, file=io.StringIO())
    console.print(Text.from_ansi(f"$ ./dev rehearse\n{screen.rstrip()}"))
    svg = re.sub(r"@font-face \{.*?\}", "", console.export_svg(title="requorum", unique_id="demo"), flags=re.DOTALL)
    animations = "".join(
        f'[clip-path="url(#demo-line-{line})"] {{ animation: appear {0.4 * line:.1f}s step-end }}\n'
        for line in range(1, screen.count("\n") + 1)
    )
    return svg.replace("</style>", f"@keyframes appear {{ from {{ opacity: 0 }} }}\n{animations}</style>")


def svg_text(svg: str) -> str:
    """Return the text displayed in an SVG recording."""
    return html.unescape(" ".join(re.findall(r"<text[^>]*>([^<]*)", svg)))
