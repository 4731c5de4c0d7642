"""Standard error beyond the usual: ``-v`` adds what is run where, ``--log-json`` makes every line a JSON object."""

import datetime
import io
import json
import logging
import sys

import click

_WANTED: set[str] = set()


def options() -> list[click.Parameter]:
    """The two flags, which may stand before a command or behind it."""
    return [
        click.Option(names, is_flag=True, is_eager=True, expose_value=False, callback=_turn_on, help=text)
        for names, text in (
            (["-v", "--verbose"], "Show what is run on which host."),
            (["--log-json"], "Write progress and errors as lines of JSON."),
        )
    ]


def _turn_on(_: click.Context, flag: click.Parameter, given: bool) -> None:
    if given and flag.name and flag.name not in _WANTED:
        _WANTED.add(flag.name)
        if flag.name == "verbose":
            logging.getLogger("requorum.calls").addHandler(_Calls())
            logging.getLogger("requorum.calls").setLevel(logging.DEBUG)


def use_json() -> None:
    """Turn ``--log-json`` on."""
    _WANTED.add("log_json")


def is_json() -> bool:
    """Whether ``--log-json`` was given."""
    return "log_json" in _WANTED


def event(kind: str, /, **fields: object) -> None:
    """One line of JSON, in one write: threads do not mix theirs."""
    now = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
    sys.stderr.write(json.dumps({"at": now, "event": kind, **fields}) + "\n")


class Notes(io.StringIO):
    """A stream that makes an event of each line."""

    def write(self, text: str, /) -> int:
        for line in filter(str.strip, text.splitlines()):
            event("note", message=line.rstrip())
        return len(text)


class _Calls(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        host, what = vars(record)["host"], record.getMessage()
        if is_json():
            event("call", host=host, message=what)
        else:
            sys.stderr.write(ascii(f"[{host}] {what}")[1:-1] + "\n")
