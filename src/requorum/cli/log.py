"""Logging to standard error: ``-v`` traces remote calls, and ``--log-json`` writes JSON lines."""

import datetime
import io
import json
import logging
import sys

import click

from requorum.cli import option_groups

_ENABLED: set[str] = set()


def options() -> list[click.Parameter]:
    """Return the ``-v`` and ``--log-json`` options, which are accepted before or after the command name."""
    flags: list[click.Parameter] = [
        click.Option(names, is_flag=True, is_eager=True, expose_value=False, callback=_enable, help=text)
        for names, text in (
            (
                ["-v", "--verbose"],
                "Log each connection and remote call to standard error. File contents are never logged.",
            ),
            (["--log-json"], "Write progress and errors to standard error as JSON lines. Prompts remain plain text."),
        )
    ]
    option_groups.assign(option_groups.OptionGroup.LOGGING, flags)
    return flags


def _enable(_: click.Context, flag: click.Parameter, given: bool) -> None:
    if given and flag.name and flag.name not in _ENABLED:
        _ENABLED.add(flag.name)
        if flag.name == "verbose":
            logging.getLogger("requorum.calls").addHandler(_CallHandler())
            logging.getLogger("requorum.calls").setLevel(logging.DEBUG)


def use_json() -> None:
    """Enable JSON logging, as if ``--log-json`` had been given."""
    _ENABLED.add("log_json")


def is_json() -> bool:
    """Return whether ``--log-json`` was given."""
    return "log_json" in _ENABLED


def event(kind: str, /, **fields: object) -> None:
    """Log an event as one JSON line, in a single write so that output from different threads does not interleave."""
    now = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
    sys.stderr.write(json.dumps({"at": now, "event": kind, **fields}) + "\n")


class NoteStream(io.StringIO):
    """A text stream that logs each non-blank line as a ``note`` event."""

    def write(self, text: str, /) -> int:
        for line in filter(str.strip, text.splitlines()):
            event("note", message=line.rstrip())
        return len(text)


class _CallHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        host, message = vars(record)["host"], record.getMessage()
        if is_json():
            event("call", host=host, message=message)
        else:
            sys.stderr.write(ascii(f"[{host}] {message}")[1:-1] + "\n")
