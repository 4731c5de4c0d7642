"""The command-line interface.

Commands import their dependencies when they run, to keep help and completion fast. This file must parse on old versions
of Python 3, so that it can report an unsupported version.
"""

import gc
import os
import sys

MIN_PYTHON = (3, 11)

if sys.version_info < MIN_PYTHON:
    sys.stderr.write(
        f"requorum needs Python 3.11 or newer, but found {sys.version.split()[0]}; install the requorum deb or "
        "rpm, which includes Python, or install python3.11 with apt or dnf and use that interpreter\n"
    )
    raise SystemExit(2)


def run() -> None:
    """Load and run the CLI. Ctrl-C during loading exits with 130, without a traceback."""
    if sys.getfilesystemencoding() == "ascii" and "utf8" not in sys._xoptions:
        # Paths in configuration files are UTF-8. Python sets its file system encoding at startup, so restart it.
        os.execv(sys.executable, [sys.executable, "-X", "utf8", *sys.orig_argv[1:]])  # noqa: S606 - the same program
    try:
        from requorum.cli.main import run_program
    except KeyboardInterrupt:
        raise SystemExit(130) from None
    try:
        run_program()
    finally:
        gc.freeze()  # skip the slow garbage collection passes at exit
