"""The entry point, and the one place where errors become exit codes."""

import errno
import gc
import io
import os
import sys

import click

from requorum import __version__, errors
from requorum.cli.commands import cli
from requorum.errors import RequorumError

_NO_BUG = (errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOSPC, errno.EDQUOT)
"""What this machine's disks may answer, whatever the program does."""


def main() -> None:
    """Run, and exit with the code that the outcome stands for."""
    gc.set_threshold(20_000)  # at 700, a tenth of the start goes into looking for cycles among what is imported
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")  # no character that a terminal lacks ends a command
    try:
        code = cli.main(standalone_mode=False)
    except click.ClickException as err:
        from requorum.cli import screen

        shown = io.StringIO()
        err.show(shown)
        screen.say(*shown.getvalue().splitlines(), err=True)
        sys.exit(errors.UsageError.exit_code if isinstance(err, click.UsageError) else err.exit_code)
    except click.Abort:
        _say("interrupted", "", "")
        sys.exit(errors.INTERRUPTED)
    except RequorumError as err:
        _say(err.message, err.changed, err.hint)
        sys.exit(err.exit_code)
    except KeyboardInterrupt:
        _say("interrupted", "", "if a run had begun: requorum runs shows it")
        sys.exit(errors.INTERRUPTED)
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(1)
    except Exception as err:
        inner = err
        while isinstance(inner, ExceptionGroup) and len(inner.exceptions) == 1:
            inner = inner.exceptions[0]
        if isinstance(inner, OSError) and inner.filename and inner.errno in _NO_BUG:
            _say(f"{os.fsdecode(inner.filename)}: {inner.strerror}", "", "")
            sys.exit(RequorumError.exit_code)
        if not isinstance(inner, RequorumError):
            sys.exit(_bug())
        _say(inner.message, inner.changed, inner.hint)
        sys.exit(inner.exit_code)
    sys.exit(code if isinstance(code, int) else 0)


def _say(message: str, changed: str, hint: str) -> None:
    from requorum.cli import screen  # --help and --version need none

    for name, style, text in (
        ("error", "bold red", message),
        ("changed", "bold", changed),
        ("hint", "bold cyan", hint),
    ):
        if text:
            first, *more = text.split("\n") if name == "changed" else (text,)
            line = screen.styled((f"{name}:", style), f" {first}")
            screen.console(err=True).print(line, *more, sep="\n", soft_wrap=True)


def _bug() -> int:
    """Write the traceback to a file: an operator at 3 a.m. needs one line, whoever mends it needs all."""
    import datetime
    import platform
    import tempfile
    import traceback

    stamp = datetime.datetime.now(datetime.UTC).strftime("%Y%m%dT%H%M%S")
    fd, name = tempfile.mkstemp(prefix=f"requorum-bug-{stamp}-", suffix=".txt")
    with os.fdopen(fd, "w") as file:
        file.write(
            f"requorum {__version__}, Python {platform.python_version()}\n{sys.argv}\n\n{traceback.format_exc()}"
        )
    last = traceback.format_exc().strip().splitlines()[-1]
    _say(
        f"this is a bug in requorum: {last}",
        "if a run had begun, it stopped where it was: requorum runs shows it",
        f"the report is in {name}",
    )
    return errors.BUG


if __name__ == "__main__":
    main()
