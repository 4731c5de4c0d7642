"""The environment variable of each option: ``REQUORUM_COMMAND_OPTION``.

click derives the name from the Python parameter, which often differs from the option. Those names were released, so they
keep working beside the documented ones.
"""

import os

import click

_FORMER_NAMES = {"--source": "source-id"}
"""Parameters that an earlier release named differently."""


class _Option(click.Option):
    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        return next(filter(None, map(os.environ.get, names(self, ctx))), None)

    def get_error_hint(self, ctx: click.Context | None) -> str:
        hint = super().get_error_hint(ctx)
        if ctx and ctx.get_parameter_source(self.name or "") is click.core.ParameterSource.ENVIRONMENT:
            return f"{hint} (from {next(filter(os.environ.get, names(self, ctx)))})"
        return hint


def enable(command: click.Command) -> None:
    """Make every option of a command read all of its variables."""
    for param in command.params:
        if type(param) is click.Option:
            param.__class__ = _Option  # here, so that no option can forget to pass cls=


def names(option: click.Option, ctx: click.Context) -> list[str]:
    """Return an option's variables. The first one that is not empty wins."""

    def variable(word: str) -> str:
        return f"{ctx.auto_envvar_prefix}_{word}".upper().replace("-", "_")

    of_parameter = variable(option.name or "")
    documented = [variable(flag[2:]) for flag in option.opts if flag.startswith("--")]
    shared = [option.envvar] if isinstance(option.envvar, str) else list(option.envvar or ())
    former = [variable(_FORMER_NAMES[flag]) for flag in option.opts if flag in _FORMER_NAMES]
    return [*(name for name in documented if name != of_parameter), *shared, of_parameter, *former]
