"""Read each option as typed, or from an environment variable named ``REQUORUM_COMMAND_OPTION``.

click derives variable names from Python parameter names, which often differ from the option names. Earlier releases
accepted click's names, so both forms are supported.
"""

import os
from typing import Any

import click

from requorum import typed

_FORMER_NAMES = {"--source": "source-id"}
"""Maps an option to its name in earlier releases, so that its old environment variable still works."""


class _Option(click.Option):
    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        return next(filter(None, map(os.environ.get, names(self, ctx))), None)

    def type_cast_value(self, ctx: click.Context, value: Any) -> Any:
        if isinstance(self.type, click.Path) and isinstance(value, str | list | tuple):
            value = self._as_meant(value, ctx) if isinstance(value, str) else [self._as_meant(x, ctx) for x in value]
        return super().type_cast_value(ctx, value)

    def _as_meant(self, path: Any, ctx: click.Context) -> Any:
        """Expand ``~``, which a shell leaves alone after ``=``, and reject pasted quotes. An existing file wins."""
        if not isinstance(path, str) or os.path.lexists(path):
            return path
        if (problem := typed.pasting_problem(path)) and not os.path.isdir(os.path.dirname(path)):
            raise click.BadParameter(problem, ctx, self)
        return os.path.expanduser(path)

    def get_error_hint(self, ctx: click.Context | None) -> str:
        hint = super().get_error_hint(ctx)
        if ctx and ctx.get_parameter_source(self.name or "") is click.core.ParameterSource.ENVIRONMENT:
            return f"{hint} (from {next(filter(os.environ.get, names(self, ctx)))})"
        return hint


def enable(command: click.Command) -> None:
    """Let the options of ``command`` be set through both current and legacy environment variables."""
    for param in command.params:
        if type(param) is click.Option:
            param.__class__ = _Option  # avoids having to pass cls= to every option


def names(option: click.Option, ctx: click.Context) -> list[str]:
    """Return the names of an option's environment variables, in order of precedence."""

    def variable(word: str) -> str:
        return f"{ctx.auto_envvar_prefix}_{word}".upper().replace("-", "_")

    click_name = variable(option.name or "")
    documented = [variable(flag[2:]) for flag in option.opts if flag.startswith("--")]
    shared = [option.envvar] if isinstance(option.envvar, str) else list(option.envvar or ())
    former = [variable(_FORMER_NAMES[flag]) for flag in option.opts if flag in _FORMER_NAMES]
    return [*(name for name in documented if name != click_name), *shared, click_name, *former]
