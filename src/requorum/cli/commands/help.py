"""``requorum help`` and ``requorum completion``."""

import sys

import click
from click.shell_completion import get_completion_class

from requorum.cli import help_topics
from requorum.errors import UsageError


@click.command("help")
@click.argument(
    "topic",
    nargs=-1,
    shell_complete=lambda _ctx, _param, typed: [name for name in help_topics.TOPICS if name.startswith(typed)],
)
@click.pass_context
def explain(ctx: click.Context, topic: tuple[str, ...]) -> None:
    """Explain a TOPIC: verdicts, exit-codes, inventory, safety; or a command."""
    root, name = ctx.find_root(), "-".join(topic)
    assert isinstance(root.command, click.Group)
    if name in help_topics.TOPICS:
        sys.stdout.write(f"{help_topics.text(name)}\n")
    elif not topic:
        sys.stdout.writelines(f"requorum help {name:10}  {about}\n" for name, about in help_topics.TOPICS.items())
        sys.stdout.write(f"{'requorum --help':26}The commands.\n")
    elif topic[0] in root.command.list_commands(root):
        root.command.main([*topic[:2], "--help"], prog_name="requorum", standalone_mode=False)
    else:
        raise UsageError(f"there is no help on {name!r}", hint=f"topics: {', '.join(help_topics.TOPICS)}")


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(ctx: click.Context, shell: str) -> None:
    """Print the script that completes commands, options, runs, hosts, members and sources. It never contacts a host.

    The deb and the rpm install it. Otherwise:

    \b
      bash, in ~/.bashrc:     eval "$(requorum completion bash)"
      zsh, in ~/.zshrc:       eval "$(requorum completion zsh)"
      fish, in config.fish:   requorum completion fish | source
    """
    kind = get_completion_class(shell)
    assert kind is not None
    sys.stdout.write(kind(ctx.find_root().command, {}, "requorum", "_REQUORUM_COMPLETE").source())
