"""The command line: one module for each command; parse, call, render.

A command imports what it works with when it is called: help and completion must not wait for that. Any Python 3 can read this
file, and is told here if it is too old.
"""

import gc
import os
import sys

NEEDS = (3, 11)

if sys.version_info < NEEDS:
    sys.stderr.write(
        f"requorum needs Python 3.11 or newer; this is {sys.version.split()[0]}; install its deb or rpm, which bring "
        "their own, or run it with python3.11 (apt or dnf install python3.11)\n"
    )
    raise SystemExit(2)


def run() -> None:
    """The program. Ctrl-C while it is still being loaded ends it like any other."""
    if sys.getfilesystemencoding() == "ascii" and "utf8" not in sys._xoptions:
        # Paths in configuration files are UTF-8, and Python could not open them. The encoding is fixed at its start.
        os.execv(sys.executable, [sys.executable, "-X", "utf8", *sys.orig_argv[1:]])  # noqa: S606 - the same program
    try:
        from requorum.cli.main import main
    except KeyboardInterrupt:
        raise SystemExit(130) from None
    try:
        main()
    finally:
        gc.freeze()  # or Python searches all that was imported for cycles, several times, before it exits
