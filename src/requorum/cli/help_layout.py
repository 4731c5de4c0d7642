"""The order of every command's help: summary, examples, own options, details, and then the shared options."""

import inspect
from collections.abc import Iterable

import click

from requorum.cli import help_examples, option_groups


class Command(click.Command):
    """A command whose help has this layout. The summary is the first paragraph of its docstring."""

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        summary, _, details = inspect.cleandoc(self.help or "").partition("\n\n")
        own, shared = option_groups.split(self.get_params(ctx))
        self.format_usage(ctx, formatter)
        formatter.write_paragraph()
        with formatter.indentation():
            formatter.write_text(summary)
        if examples := help_examples.lines(ctx):
            with formatter.section("Examples"):
                formatter.write_text("\n".join(["\b", *examples]))  # never wrapped, so that they can be copied
        with formatter.section("Options"):
            formatter.write_dl(option_rows(own, ctx))
        if details or self.epilog:
            with formatter.section("Details"):
                formatter.write_text("\n\n".join(filter(None, (details, self.epilog))))
        for group, options in shared.items():
            with formatter.section(group.value):
                formatter.write_dl(option_rows(options, ctx))


def option_rows(options: Iterable[click.Option], ctx: click.Context) -> list[tuple[str, str]]:
    """Return the synopsis and description of each option."""
    return [row for option in options if (row := option.get_help_record(ctx))]
