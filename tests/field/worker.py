"""Run the field campaign's cases in a worker process, one lab at a time."""

import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterable
from contextlib import suppress
from multiprocessing.connection import Connection
from pathlib import Path

from .cases import Case
from .trial import run_case


def run_cases(cases: Iterable[Case], end: float, keep: bool, pipe: Connection) -> None:
    """Run cases until the monotonic clock reaches ``end``, sending each report to the parent process."""
    for signum in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signum, _interrupt_once)
    with pipe, suppress(KeyboardInterrupt):
        for case in cases:
            if (started := time.monotonic()) > end:
                break
            with tempfile.TemporaryDirectory(prefix=f"requorum-field-{case.seed}-") as directory:
                report = run_case(case, f"field-{os.getpid()}", Path(directory))
                outcome = "failed" if report.failed else "passed"
                lines = [*report.found, f"{case.replay}: {outcome} in {time.monotonic() - started:.0f} s"]
                if keep and (report.failed or report.detours):
                    kept = shutil.copytree(directory, f"{directory}-kept", ignore=shutil.ignore_patterns("bin"))
                    Path(kept, "case.txt").write_text(f"{case}\n")
                    lines.append(f"kept in {kept}")
            print(*lines, sep="\n", file=sys.stderr, flush=True)
            pipe.send(report)


def _interrupt_once(*_):
    """Raise KeyboardInterrupt, and keep a second signal from interrupting the removal of the lab."""
    for signum in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signum, signal.SIG_IGN)
    raise KeyboardInterrupt
