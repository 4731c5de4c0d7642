"""Generate a man page for each command and each ``requorum help`` topic."""

import inspect
import time
from collections.abc import Iterable, Iterator

import click

from release import common
from requorum import __version__
from requorum.cli import help_examples, help_layout, help_topics, option_groups
from requorum.cli.registry import COMMANDS, cli


def pages() -> Iterator[tuple[str, str]]:
    """Yield the file name and roff source of each man page."""
    root = click.Context(cli, info_name="requorum", help_option_names=["-h", "--help"])
    extra_lines = []
    for purpose, group in COMMANDS.items():
        extra_lines += [
            f'.SS "{purpose}"',
            *_list(
                (f"requorum-{command_name.replace(' ', '-')}(1)", summary)
                for command_name, (_, summary) in group.items()
            ),
        ]
        for command_name, (_, summary) in group.items():
            yield _command(_context(root, command_name), summary, [])
    extra_lines += [
        ".SH TOPICS",
        *_list((f"requorum-{name}(7)", summary) for name, summary in help_topics.TOPICS.items()),
    ]
    yield _command(root, common.SUMMARY, [".SH COMMANDS", *extra_lines])
    for name, summary in help_topics.TOPICS.items():
        yield _page(
            f"requorum-{name}", 7, summary, [".SH DESCRIPTION", ".nf", ".in 0", _roff(help_topics.text(name)), ".fi"]
        )


def _context(context: click.Context, command_name: str) -> click.Context:
    for word in command_name.split():
        assert isinstance(context.command, click.Group)
        command = context.command.get_command(context, word)
        assert command is not None
        context = click.Context(command, parent=context, info_name=word)
    return context


def _command(context: click.Context, summary: str, extra_lines: list[str]) -> tuple[str, str]:
    command = context.command
    lines = [".SH SYNOPSIS", f".B {context.command_path}", _roff(" ".join(command.collect_usage_pieces(context)))]
    paragraphs = [
        f".nf\n{_roff(text[2:])}\n.fi" if text.startswith("\b") else _roff(text)
        for text in inspect.cleandoc(command.help or "").split("\n\n")
    ]
    if examples := help_examples.lines(context):
        lines += [".SH EXAMPLES", ".nf", *map(_roff, examples), ".fi"]
    own, shared = option_groups.split(command.get_params(context))
    lines += [".SH DESCRIPTION", "\n.PP\n".join(paragraphs)]
    lines += [".SH OPTIONS", *_list(help_layout.option_rows(own, context))]
    for group, options in shared.items():
        lines += [f'.SS "{group.value}"', *_list(help_layout.option_rows(options, context))]
    lines += extra_lines
    return _page(context.command_path.replace(" ", "-"), 1, summary, lines)


def _page(name: str, section: int, summary: str, body: list[str]) -> tuple[str, str]:
    date = time.strftime("%Y-%m-%d", time.gmtime(common.epoch()))
    head = [f'.TH {name.upper()} {section} {date} "requorum {__version__}"', ".nh", ".ad l", ".SH NAME"]
    end = ['.SH "SEE ALSO"', _roff("requorum(1), requorum-safety(7), requorum-exit-codes(7)"), ""]
    return f"{name}.{section}", "\n".join([*head, f"{name} \\- {_roff(summary)}", *body, *end])


def _list(rows: Iterable[tuple[str, str]]) -> list[str]:
    return [f".TP\n\\fB{_roff(term)}\\fR\n{_roff(text)}" for term, text in rows]


def _roff(text: str) -> str:
    plain = text.replace("\\", r"\e").replace("-", r"\-").replace("'", r"\(aq").replace("`", r"\(ga")
    return "\n".join(rf"\&{line}" if line.startswith(".") else line for line in plain.split("\n"))
