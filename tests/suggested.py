"""Check that the real argument parser accepts every ``requorum ...`` command suggested in some output.

The shared runners call :func:`check` on all output. No command is run. A command must also be marked as
:mod:`requorum.cli.terminal.wrapping` requires, or it would be printed without the current options.
An error's hint must not repeat its message.
"""

import difflib
import functools
import html
import json
import re
import shlex

import click
from ruamel.yaml import YAML, YAMLError

from requorum.base.errors import RequorumError
from requorum.cli.registry import cli
from requorum.cli.terminal import wrapping

_ANSI = re.compile(r"\x1b\[[\d;?]*[A-Za-z]")
_MENTION = re.compile(r"(?<![^\s(`])(?<!-m )requorum ([a-z][a-z-]+)(?![\w'-])( --?[a-z]| RUN\b| \d{8}-)?")
_PROSE = {"run", "runs"}
"""Words that may follow "requorum" in prose, as in "fenced by requorum run RUN" and "requorum runs kubectl"."""
MAX_REPEATED_WORDS = 11
"""A hint may share a phrase or a list of names with its error, but not a sentence."""


def check(*outputs):
    """Fail if any output suggests a command that the command line would reject, or has a hint that repeats its error."""
    repeats = [text for output in outputs if output for error in _errors(output) if (text := repeated(*error))]
    assert not repeats, f"a hint repeats its error: {repeats[0]}"
    problems = [fault for output in outputs if output for line in _messages(output) for fault in faults(line)]
    assert not problems, "a suggested command does not work:\n" + "\n".join(dict.fromkeys(problems))


def repeated(message, hint):
    """Return the first long run of words that a hint shares with its error's message, or an empty string."""
    stated, words = (re.findall(r"[^\s();,]+", re.sub(r"`[^`]*`", "", text)) for text in (message, hint))
    length = MAX_REPEATED_WORDS + 1
    runs = {tuple(stated[start : start + length]) for start in range(len(stated) - length + 1)}
    shared = (words[start : start + length] for start in range(len(words)))
    return next((" ".join(run) for run in shared if tuple(run) in runs), "")


def _errors(output):
    """Yield the message and the hint of each error in redirected text or in JSON events."""
    yield from re.findall(r"(?m)^error: (.*)\n(?:changed: .*\n(?:.*\n)*?)?hint: (.*)", output)
    for line in re.findall(r'(?m)^\{.*"event": ?"error".*\}$', output):
        event = json.loads(line)
        yield event.get("message", ""), event.get("hint", "")


def commands(message):
    """Return the requorum commands in one message."""
    return [message[span.start : span.end] for span in wrapping.find_commands(message) if span.program == "requorum"]


def unwrapped(screen):
    """Return a terminal's text with each wrapped command on one line."""
    return re.sub(r" \\\n +", " ", screen.replace("\r\n", "\n"))


def on_screen(screen):
    """Return the requorum commands in a terminal's text."""
    return [command for line in unwrapped(screen).splitlines() for command in commands(line)]


def faults(message):
    """Return what is wrong with each command in one message."""
    if "requorum " not in message:
        return []
    results = [(command, rejection(command)) for command in commands(message)]
    marked = [range(span.start, span.end) for span in wrapping.find_commands(message)]
    results += [
        (match[0], "no such command, or it needs backticks")
        for match in _MENTION.finditer(message)
        if not any(match.start() in span for span in marked) and _is_command(*match.groups())
    ]
    return [f"{command!r}: {reason}\n    in: {message.strip()[:400]}" for command, reason in results if reason]


def _is_command(word, argument):
    """Tell "requorum fence", "requorum recovr" and "requorum undo RUN" from prose such as "requorum recovers"."""
    names = cli.list_commands(click.Context(cli))
    if word in _PROSE:
        return False
    similar = not word.endswith(("s", "ed")) and difflib.get_close_matches(word, names, cutoff=0.8)
    return bool(word in names or argument or similar)


@functools.cache
def rejection(command):
    """Return why the command line rejects a command; empty if it does not."""
    try:
        words = shlex.split(command)
        words = words[next(number for number, word in enumerate(words) if word.endswith("requorum")) + 1 :]
        _parse(cli, words)
    except click.ClickException as err:
        return err.format_message()
    except (RequorumError, ValueError) as err:
        return str(err)
    return ""


def _parse(command, words):
    """Use click's parser and types, but no callback that acts and no check that a file exists."""
    context = click.Context(command, help_option_names=["-h", "--help"])
    context.allow_interspersed_args = not isinstance(command, click.Group)
    values, rest, _ = command.make_parser(context).parse_args(list(words))
    if any(values.get(name) is True for name in ("help", "_click_default_help", "version")):
        return
    if isinstance(command, click.Group):
        inner = command.get_command(context, rest[0]) if rest else None
        if inner is None:
            raise click.UsageError("a command is missing")
        _parse(inner, rest[1:])
        return
    if rest:
        raise click.UsageError(f"unexpected argument: {' '.join(rest)}")
    for param in command.params:
        value = values.get(param.name)
        given = [item for item in (value if isinstance(value, list | tuple) else [value]) if isinstance(item, str)]
        if param.required and not given:
            raise click.MissingParameter(ctx=context, param=param)
        for item in given:
            _convert(context, param, item)


def _convert(context, param, value):
    if value in ("…", "...") or value.startswith("--"):
        raise click.BadParameter(f"{value!r} is neither a value nor a placeholder", context, param)
    if value.rstrip("….") in wrapping.PLACEHOLDERS or isinstance(param.type, click.Path | click.File):
        return
    converted = param.type.convert(value, param, context)
    if param.callback and param.expose_value:
        param.callback(context, param, converted)


def _messages(output):
    """Return the lines or strings of text, a terminal's screen, help, JSON, YAML or a page."""
    if "requorum" not in output:
        return []
    try:
        if output.startswith(("{\n", "[\n")):
            return list(_strings(json.loads(output)))
        if output.startswith("schema: "):
            return list(_strings(YAML(typ="safe").load(output)))
    except (ValueError, YAMLError):
        pass  # several documents, or one that was cut short
    if output.startswith("<!doctype html>"):
        output = html.unescape(re.sub(r"<[^>]*>", "", re.sub(r"</?kbd>", "`", output)))
    output = _ANSI.sub("", output).replace("\r\n", "\n").replace("\r", "\n")
    output = re.sub(r"\\\n", "", unwrapped(output))
    output = re.sub(r"(?m)^(Usage:|complete) .*", "", output)  # a synopsis, and a line of a completion script
    if "\nOptions:\n" in output:  # click wraps help anywhere, except in the examples, which follow a comment
        output = re.sub(r"(?m)^  # .*", "", output)
        output = re.sub(r"(?<=\S)\n(?: {3,}| +(?=[^\s-]))", " ", output)
    return [message for line in output.split("\n") for message in _line_messages(line)]


def _line_messages(line):
    """Return the messages in a line of plain text, a JSON event, or a field of indented JSON."""
    candidate = line.strip().rstrip(",")
    for document in (candidate, f"{{{candidate}}}") if candidate.startswith(("{", '"')) else ():
        try:
            return list(_strings(json.loads(document)))
        except ValueError:
            continue
    return [line]


def _strings(value):
    if isinstance(value, str):
        yield from value.split("\n")
    elif isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _strings(item)
