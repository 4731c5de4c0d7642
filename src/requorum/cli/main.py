"""The entry point, and the one place where errors become exit codes."""

import errno
import gc
import io
import os
import sys
from collections.abc import Iterable
from typing import Any, TextIO

import click

from requorum import __version__, errors
from requorum.cli import log
from requorum.cli.registry import cli
from requorum.cli.terminal import host_options, waiting
from requorum.error_codes import ErrorCode
from requorum.errors import RequorumError

_NO_BUG = (errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOSPC, errno.EDQUOT)
"""What this machine's disks may answer, whatever the program does."""


class _Pipe(io.FileIO):
    """A reader that leaves (``| head``, a terminal that hangs up) neither stops a run halfway nor changes its exit code."""

    def write(self, data: Any, /) -> int:
        try:
            with waiting.DISPLAY.writing(bytes(data[-1:]), terminal=self.isatty()):
                return super().write(data)
        except OSError as err:
            if err.errno not in (errno.EPIPE, errno.EIO):
                raise
            return len(data)


class _HelpFormatter(click.HelpFormatter):
    """Breaks lines at spaces only. click also breaks at hyphens, so they are disguised while it wraps."""

    _HYPHEN = "\u2011"

    def write_text(self, text: str) -> None:
        super().write_text(text.replace("-", self._HYPHEN))

    def write_dl(self, rows: Iterable[tuple[str, str]], col_max: int = 30, col_spacing: int = 2) -> None:
        super().write_dl([(term, text.replace("-", self._HYPHEN)) for term, text in rows], col_max, col_spacing)

    def getvalue(self) -> str:
        return super().getvalue().replace(self._HYPHEN, "-")


def _robust(stream: TextIO) -> TextIO:
    """The stream, such that neither a closed pipe nor a character that a terminal lacks ends a command."""
    if not isinstance(stream, io.TextIOWrapper):
        return stream
    stream.reconfigure(errors="backslashreplace")
    if stream.seekable():
        return stream
    pipe = io.BufferedWriter(_Pipe(stream.fileno(), "w", closefd=False))
    return io.TextIOWrapper(pipe, stream.encoding, stream.errors, line_buffering=True)


def main() -> None:
    """Run, and exit with the code that the outcome stands for."""
    gc.set_threshold(20_000)  # at 700, a tenth of the start goes into looking for cycles among what is imported
    sys.stdout, sys.stderr = _robust(sys.stdout), _robust(sys.stderr)
    if sys.stderr.isatty() and "--log-json" not in sys.argv and "_REQUORUM_COMPLETE" not in os.environ:
        waiting.DISPLAY.start(sys.stderr.fileno())
    host_options.remember(())
    click.Context.formatter_class = _HelpFormatter
    try:
        code = cli.main(prog_name="requorum", standalone_mode=False)
    except click.ClickException as err:
        from requorum.cli.terminal import console as terminal_console

        shown = io.StringIO()
        err.show(shown)
        if "--log-json" in sys.argv:  # click gives up before any option is applied
            log.use_json()
        if log.is_json():
            _say("usage" if isinstance(err, click.UsageError) else "failed", err.format_message(), "", "")
        else:
            terminal_console.say(*shown.getvalue().splitlines(), err=True)
        sys.exit(errors.UsageError.exit_code if isinstance(err, click.UsageError) else err.exit_code)
    except click.Abort:
        _say("interrupted", "interrupted", "", "")
        sys.exit(errors.INTERRUPTED)
    except RequorumError as err:
        _say(err.code, err.message, err.changed, err.hint)
        sys.exit(err.exit_code)
    except KeyboardInterrupt:
        _say("interrupted", "interrupted", "", "if a run had begun: requorum runs shows it")
        sys.exit(errors.INTERRUPTED)
    except Exception as err:
        if isinstance(err, OSError) and err.filename and err.errno in _NO_BUG:
            _say("failed", f"{os.fsdecode(err.filename)}: {err.strerror}", "", "")
            sys.exit(RequorumError.exit_code)
        sys.exit(_bug(err))
    sys.exit(code if isinstance(code, int) else 0)


def _say(code: ErrorCode, message: str, changed: str, hint: str) -> None:
    from requorum.cli.terminal import console  # --help and --version need none

    if log.is_json():
        log.event("error", code=code, message=message, changed=changed, hint=host_options.added_to(hint))
        return
    for name, style, text in (
        ("error", "bold red", message),
        ("changed", "bold", changed),
        ("hint", "bold cyan", hint),
    ):
        if text:
            first, *more = text.split("\n") if name == "changed" else (text,)
            line = console.styled((f"{name}:", style), f" {first}")
            console.console(err=True).print(line, *more, sep="\n")


def _bug(err: Exception) -> int:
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
    last = traceback.format_exception_only(err)[-1].strip()
    _say(
        "bug",
        f"this is a bug in requorum: {last}",
        "if a run had begun, it stopped where it was: requorum runs shows it",
        f"the report is in {name}",
    )
    return errors.BUG


if __name__ == "__main__":
    main()
