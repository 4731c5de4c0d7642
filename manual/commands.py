"""Generate docs/reference/commands.md from the click commands and their options."""

import inspect
import textwrap
from collections.abc import Iterable, Iterator

import click

from manual import pages
from requorum.cli import help_examples, option_groups, registry
from requorum.cli.option_groups import OptionGroup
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
    contexts = {name: _context(name) for group in COMMANDS.values() for name in group}
    shared = _shared_options(contexts.values())
    summaries = [
        (_link(name), purpose, summary) for purpose, group in COMMANDS.items() for name, (_, summary) in group.items()
    ]
    blocks = [_INTRODUCTION, pages.table(("Command", "Group", "Summary"), summaries)]
    for name, context in contexts.items():
        blocks += _command_blocks(name, context, shared)
    blocks += [
        "## Shared options",
        (
            "In a variable's name, replace `COMMAND` with the command, as in `REQUORUM_MEMBER_REPLACE_HOSTS`. "
            "If an option has several variables, the first one that is set wins."
        ),
    ]
    generic_context = click.Context(cli, auto_envvar_prefix="REQUORUM_COMMAND")
    for option_group, group_options in shared.items():
        rows = [_option_row(option, generic_context) for option in group_options]
        blocks += [f"### {option_group.value}", pages.table(_HEADER, rows)]
    return "reference/commands.md", pages.join(*blocks, _NAMES, _ENVIRONMENT)


def _shared_options(contexts: Iterable[click.Context]) -> dict[OptionGroup, list[click.Option]]:
    """Return the options that are documented once for all commands, by group."""
    _, shared = option_groups.split(param for context in contexts for param in context.command.params)
    return {group: list({option.name: option for option in options}.values()) for group, options in shared.items()}


def _context(name: str) -> click.Context:
    context = click.Context(cli, info_name="requorum", **cli.context_settings)
    for word in name.split():
        assert isinstance(context.command, click.Group)
        command = context.command.get_command(context, word)
        assert command is not None
        context = click.Context(command, parent=context, info_name=word)
    return context


def _command_blocks(name: str, context: click.Context, shared: dict[OptionGroup, list[click.Option]]) -> Iterator[str]:
    yield f"## {name}"
    yield f"```text\nUsage: {context.command_path} {' '.join(context.command.collect_usage_pieces(context))}\n```"
    yield "\n".join(["```sh", *help_examples.lines(context), "```"])
    for paragraph in inspect.cleandoc(context.command.help or "").split("\n\n"):
        if paragraph.startswith("\b\n"):  # click's marker for preformatted text
            yield f"```text\n{textwrap.dedent(paragraph[2:])}\n```"
        else:
            yield pages.to_markdown(paragraph)
    own, groups = option_groups.split(context.command.params)
    if own:
        yield pages.table(_HEADER, [_option_row(option, context) for option in own])
    links = []
    flags = {flag for param in context.command.params for flag in param.opts}
    for group in groups:
        missing = ", ".join(f"`{option.opts[-1]}`" for option in shared[group] if flags.isdisjoint(option.opts))
        links.append(_link(group.value) + (f" (except {missing})" if missing else ""))
    yield f"Shared options: {', '.join(links)}."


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


def _link(heading: str) -> str:
    return f"[{heading}](#{heading.lower().replace(' ', '-')})"
