"""The entry point, and the one place where errors become exit codes."""

import errno
import gc
import io
import itertools
import os
import sys
from collections.abc import Iterable, Sequence
from typing import Any, TextIO

import click

from requorum import __version__
from requorum.base import errors
from requorum.base.errors import RequorumError
from requorum.base.messages.suggestion import suggest
from requorum.cli import log
from requorum.cli.registry import cli
from requorum.cli.terminal import current_call, waiting
from requorum.cli.terminal.failures import print_error, print_failure
from requorum.hosts import interrupts

__all__ = ["run_command"]

_ENVIRONMENT_ERRNOS = (errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOSPC, errno.EDQUOT)
"""File errors that indicate a problem on this machine rather than a bug in requorum."""


class _Pipe(io.FileIO):
    """An output stream that discards writes once the pipe is closed or the terminal hangs up.

    This keeps a broken pipe from stopping a run or changing its exit code.
    """

    def write(self, data: Any, /) -> int:
        try:
            with waiting.DISPLAY.writing(bytes(data[-1:]), terminal=self.isatty()):
                return super().write(data)
        except OSError as err:
            if err.errno not in (errno.EPIPE, errno.EIO):
                raise
            return len(data)


class _HelpFormatter(click.HelpFormatter):
    """A help formatter that wraps only at spaces. By default, click would split an option name at a hyphen."""

    _HYPHEN = "\u2011"

    def write_text(self, text: str) -> None:
        super().write_text(text.replace("-", self._HYPHEN))

    def write_dl(self, rows: Iterable[tuple[str, str]], col_max: int = 30, col_spacing: int = 2) -> None:
        super().write_dl([(term, text.replace("-", self._HYPHEN)) for term, text in rows], col_max, col_spacing)

    def getvalue(self) -> str:
        return super().getvalue().replace(self._HYPHEN, "-")


def _tolerant_stream(stream: TextIO) -> TextIO:
    """Return a version of ``stream`` that tolerates a closed pipe and unencodable characters."""
    if not isinstance(stream, io.TextIOWrapper):
        return stream
    stream.reconfigure(errors="backslashreplace")
    if stream.seekable():
        return stream
    pipe = io.BufferedWriter(_Pipe(stream.fileno(), "w", closefd=False))
    return io.TextIOWrapper(pipe, stream.encoding, stream.errors, line_buffering=True)


def run_command(args: Sequence[str]) -> int:
    """Run the command line ``requorum ARGS`` in this process, and return its exit code. Call it from the main thread."""
    saved, sys.argv = sys.argv, ["requorum", *args]
    try:
        with interrupts.handling():
            main()
    except SystemExit as exited:
        return int(exited.code or 0)
    finally:
        sys.argv = saved
        current_call.remember(())
    return errors.DONE


def main() -> None:
    """Run the command, report any error, and exit with the matching code."""
    gc.set_threshold(20_000)  # with the default of 700, garbage collection takes a tenth of the startup time
    sys.stdout, sys.stderr = _tolerant_stream(sys.stdout), _tolerant_stream(sys.stderr)
    if sys.stderr.isatty() and "--log-json" not in sys.argv and "_REQUORUM_COMPLETE" not in os.environ:
        waiting.DISPLAY.start(sys.stderr.fileno())
    click.Context.formatter_class = _HelpFormatter
    try:
        code = cli.main(prog_name="requorum", standalone_mode=False)
    except click.ClickException as err:
        from requorum.cli.terminal import console as terminal_console

        hint = _quoting_hint(err, sys.argv) or _preview_hint(err)
        buffer = io.StringIO()
        err.show(buffer)
        if "--log-json" in sys.argv:  # click may fail before it applies any option
            log.use_json()
        if log.is_json():
            print_error("usage" if isinstance(err, click.UsageError) else "failed", err.format_message(), "", hint)
        else:
            terminal_console.print_lines(
                *buffer.getvalue().splitlines(), *([f"hint: {hint}"] if hint else []), err=True
            )
        sys.exit(errors.UsageError.exit_code if isinstance(err, click.UsageError) else err.exit_code)
    except click.Abort:
        print_error("interrupted", "interrupted", "", "")
        sys.exit(errors.INTERRUPTED)
    except RequorumError as err:
        print_failure(err)
        sys.exit(err.exit_code)
    except KeyboardInterrupt:
        _report_interrupt()
        sys.exit(errors.INTERRUPTED)
    except Exception as err:
        if interrupts.explains(err):
            _report_interrupt()
            sys.exit(interrupts.exit_code())
        if isinstance(err, OSError) and err.filename and err.errno in _ENVIRONMENT_ERRNOS:
            print_error("failed", f"{os.fsdecode(err.filename)}: {err.strerror}", "", "")
            sys.exit(RequorumError.exit_code)
        sys.exit(_report_bug(err))
    sys.exit(code if isinstance(code, int) else 0)


def run_program() -> None:
    """Run :func:`main` as the whole process, which a signal ends within seconds."""
    interrupts.run_program(main, _report_interrupt)


def _report_interrupt() -> None:
    print_error("interrupted", "interrupted", "", "run `requorum runs` to check for an unfinished run")


def _quoting_hint(err: click.ClickException, argv: Sequence[str]) -> str:
    """Return a hint if the shell seems to have expanded a ``--snapshot`` pattern into extra arguments."""
    triples = zip(argv, argv[1:], argv[2:], strict=False)
    expanded = any(option == "--snapshot" and all(map(os.path.lexists, paths)) for option, *paths in triples)
    if expanded and type(err) is click.UsageError:  # its subclasses report other mistakes
        return "quote a pattern so that the shell does not expand it: `--snapshot 'DIR/*'`"
    return ""


def _preview_hint(err: click.ClickException) -> str:
    """Return a hint for ``recover --dry-run``. Other commands have that option, but a recovery has ``plan``."""
    if not isinstance(err, click.NoSuchOption) or err.option_name != "--dry-run":
        return ""
    # No value has been validated yet, and a user name might include a password.
    args = current_call.again(without=["--plan", "--etcd-user"])
    if args[:1] != ("recover",):
        return ""
    known = itertools.takewhile(lambda word: word != "--", args[1:])
    return f"to preview the recovery, run `{suggest('plan', *known).command}`"


def _report_bug(err: Exception) -> int:
    """Save the traceback of an unexpected exception to a file, print a short error, and return the exit code."""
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
    summary = traceback.format_exception_only(err)[-1].strip()
    print_error(
        "bug",
        f"this is a bug in requorum: {summary}",
        "any run in progress was interrupted; run `requorum runs` to see its state",
        f"the bug report was saved to {name}",
    )
    return errors.BUG


if __name__ == "__main__":
    run_program()
