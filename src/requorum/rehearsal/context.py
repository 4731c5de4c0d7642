"""The state that the parts of a rehearsal share."""

import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from requorum.rehearsal import wreck
from requorum.rehearsal.cli_process import CliProcess
from requorum.rehearsal.cluster import Member
from requorum.rehearsal.load import Load

ShowLine = Callable[[str, bool], None]


@dataclass(slots=True, kw_only=True)
class RehearsalContext:
    """The cluster, load generator and CLI runner of one rehearsal.

    ``show`` receives each progress line and whether that line should stay on the screen.
    """

    root: Path
    etcd_dir: Path
    members: list[Member]
    running: "list[subprocess.Popen[bytes]]"
    rng: Random
    load: Load
    driver: CliProcess
    show: ShowLine
    snapshot: Path | None = None
    backed_up: int = 0
    """The revision up to which every acknowledged write must be in the backup."""
    damaged_fingerprints: dict[str, wreck.Fingerprint] = field(default_factory=dict)

    def report(self, text: str) -> None:
        """Show a line that stays on the screen."""
        self.show(text, True)

    def report_progress(self, text: str) -> None:
        """Show a progress line that the next line overwrites."""
        self.show(text, False)
