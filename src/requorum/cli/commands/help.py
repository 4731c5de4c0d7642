"""The ``requorum help`` and ``requorum completion`` commands."""

import sys

import click
from click.shell_completion import get_completion_class

from requorum.base.errors import UsageError
from requorum.cli import help_topics


@click.command("help")
@click.argument(
    "topic",
    nargs=-1,
    shell_complete=lambda _ctx, _param, prefix: [name for name in help_topics.TOPICS if name.startswith(prefix)],
)
@click.pass_context
def explain(ctx: click.Context, topic: tuple[str, ...]) -> None:
    """Show help on a topic or a command.

    TOPIC is verdicts, exit-codes, inventory, safety, or the name of a command. Omit it to list the topics.
    """
    root, name = ctx.find_root(), "-".join(topic)
    assert isinstance(root.command, click.Group)
    if name in help_topics.TOPICS:
        sys.stdout.write(f"{help_topics.text(name)}\n")
    elif not topic:
        sys.stdout.writelines(f"requorum help {name:10}  {summary}\n" for name, summary in help_topics.TOPICS.items())
        sys.stdout.write(f"{'requorum --help':26}The list of commands.\n")
    elif topic[0] in root.command.list_commands(root):
        root.command.main([*topic[:2], "--help"], prog_name="requorum", standalone_mode=False)
    else:
        raise UsageError(f"unknown help topic {name!r}", hint=f"available topics: {', '.join(help_topics.TOPICS)}")


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print the shell completion script for bash, zsh or fish.

    The script completes commands, options, runs, hosts, members and sources, and never contacts a host. Host names come
    from the inventory. Members and sources come from the last survey, plan or check.

    The deb and rpm packages install the script. Otherwise, add one of these lines:

    \b
      bash, in ~/.bashrc:     eval "$(requorum completion bash)"
      zsh, in ~/.zshrc:       eval "$(requorum completion zsh)"
      fish, in config.fish:   requorum completion fish | source
    """
    completion_class = get_completion_class(shell)
    assert completion_class is not None
    sys.stdout.write(completion_class(ctx.find_root().command, {}, "requorum", "_REQUORUM_COMPLETE").source())
