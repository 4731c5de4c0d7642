"""Generate docs/reference/commands.md from the click commands and their options."""

import inspect
import textwrap
from collections.abc import Iterator

import click

from manual import pages
from requorum.cli import log, options, registry
from requorum.cli.fleet import options as fleet_options
from requorum.cli.registry import COMMANDS, cli

_HEADER = ("Option", "Description", "Environment variable")
_INTRODUCTION = """# Commands

Run `requorum COMMAND --help` for the same text in a terminal. Results go to standard output; progress and prompts go \
to standard error. Suggested commands are quoted for bash. Before pasting them into zsh, run \
`setopt interactive_comments`."""
_NAMES = """## Host and member names

An unknown or ambiguous name exits with 2, except that `survey`, `check`, `status` and `fence` ignore an unknown \
`--powered-off` name. If a name matches one host and another host's member, `member replace` and the `--without` option \
of `plan` and `recover` select the member. All others select the host. `member replace --with` also accepts a member \
that the cluster no longer lists.

`--powered-off HOST` covers a voter only if its peer URL, the inventory or `initial-cluster` links it to that host. Name \
any other voter separately. The plan is refused if a client or peer port of that host responds."""
_ENVIRONMENT = """## Environment variables

The command line overrides an option's variable. Separate the values of a repeatable option with spaces, or with colons \
for `--wal-dir`. These variables also apply:

| Variable | Meaning |
| --- | --- |
| `REQUORUM_STATE_DIR` | The [state directory](files.md). |
| `REQUORUM_{PLAN,RECOVER,REBUILD}_SOURCE_ID` | Alternative names for the `--source` variable. |
| `ETCDCTL_USER`, `ETCDCTL_PASSWORD`, `ETCDCTL_CERT`, `ETCDCTL_KEY` | [etcd credentials](../howto/authentication.md), if no option supplies any. |
| `REQUORUM_HOOK_*` | Set by requorum for [hooks](../howto/hooks.md). |
| `ANSIBLE_*` | Passed to `ansible-inventory`. |
| `NO_COLOR` | Disables colors. |"""


def page() -> pages.Page:
    """Return the command reference."""
    shared = _shared_options()
    summaries = [
        (_link(name), purpose, summary) for purpose, group in COMMANDS.items() for name, (_, summary) in group.items()
    ]
    blocks = [_INTRODUCTION, pages.table(("Command", "Group", "Summary"), summaries)]
    for group in COMMANDS.values():
        for name in group:
            blocks += _command_blocks(name, shared)
    blocks += [
        "## Shared options",
        (
            "In a variable's name, replace `COMMAND` with the command, as in `REQUORUM_MEMBER_REPLACE_HOSTS`. "
            "If an option has several variables, the first one that is set wins."
        ),
    ]
    generic_context = click.Context(cli, auto_envvar_prefix="REQUORUM_COMMAND")
    for title, group_options in shared.items():
        rows = [_option_row(option, generic_context) for option in group_options]
        blocks += [f"### {title.capitalize()}", pages.table(_HEADER, rows)]
    return "reference/commands.md", pages.join(*blocks, _NAMES, _ENVIRONMENT)


def _shared_options() -> dict[str, list[click.Option]]:
    """Return the groups of options that are documented once for all commands, keyed by title."""
    host_options = _visible_options(click.command()(options.host_selection(lambda: None)))
    all_options = _visible_options(click.command()(options.cluster_selection(lambda: None)))
    host_keys = set(map(_key, host_options))
    return {
        "host options": host_options,
        "cluster options": [option for option in all_options if _key(option) not in host_keys],
        "fleet selection options": _visible_options(click.command()(fleet_options.selection(lambda: None))),
        "fleet engine options": _visible_options(click.command()(fleet_options.engine(lambda: None))),
        "logging options": _visible_options(click.Command(None, params=log.options())),
    }


def _command_blocks(name: str, shared: dict[str, list[click.Option]]) -> Iterator[str]:
    context = click.Context(cli, info_name="requorum", **cli.context_settings)
    for word in name.split():
        assert isinstance(context.command, click.Group)
        command = context.command.get_command(context, word)
        assert command is not None
        context = click.Context(command, parent=context, info_name=word)
    yield f"## {name}"
    yield f"```text\nUsage: {context.command_path} {' '.join(context.command.collect_usage_pieces(context))}\n```"
    for paragraph in inspect.cleandoc(context.command.help or "").split("\n\n"):
        if paragraph.startswith("\b\n"):  # click's marker for preformatted text
            yield f"```text\n{textwrap.dedent(paragraph[2:])}\n```"
        else:
            yield pages.to_markdown(paragraph)
    by_key = {_key(option): option for option in _visible_options(context.command)}
    titles = [title for title, group in shared.items() if all(_key(option) in by_key for option in group)]
    shared_keys = {_key(option) for title in titles for option in shared[title]}
    if rows := [_option_row(option, context) for key, option in by_key.items() if key not in shared_keys]:
        yield pages.table(_HEADER, rows)
    yield f"Shared options: {', '.join(map(_link, titles))}."


def _option_row(option: click.Option, context: click.Context) -> tuple[str, str, str]:
    record = option.get_help_record(context)
    assert record is not None
    synopsis, description = record
    long_flag = next(flag for flag in option.opts if flag.startswith("--"))
    main_variable = f"{context.auto_envvar_prefix}_{long_flag[2:]}".upper().replace("-", "_")
    # The other names with the command's prefix are aliases, kept for compatibility.
    variables = [
        f"`{name}`"
        for name in registry.env_var_names(option, context)
        if name == main_variable or not name.startswith(f"{context.auto_envvar_prefix}_")
    ]
    return f"`{synopsis}`", pages.to_markdown(description), ", ".join(variables)


def _visible_options(command: click.Command) -> list[click.Option]:
    return [param for param in command.params if isinstance(param, click.Option) and not param.hidden]


def _key(option: click.Option) -> tuple[str | None, str | None]:
    return option.name, option.help


def _link(heading: str) -> str:
    return f"[{heading}](#{heading.replace(' ', '-')})"
