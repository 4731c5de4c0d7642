"""The commands, by what they are for. Each is imported when it is called: help must not wait for what it does not need."""

import difflib
import importlib
import textwrap

import click
from click.shell_completion import CompletionItem

from requorum import __version__, errors
from requorum.cli import env_vars, log

COMMANDS = {
    "Look (read-only)": {
        "survey": ("survey", "Show what to do, and what would be lost."),
        "plan": ("plan", "Print every step of a recovery, with its exact commands."),
        "check": ("check", "Check the cluster, and whether it could be recovered now."),
        "status": ("status", "List what is left on the hosts, and how to clear it."),
        "runs": ("runs", "List every run: who did what, when, and how it ended."),
    },
    "Act (CHANGES the hosts)": {
        "on-call": ("on_call", "Walk through a recovery, one question at a time."),
        "recover": ("recover", "Recover the cluster. Asks before it stops or moves anything."),
        "resume": ("recover", "Continue an interrupted run."),
        "hooks": ("hooks", "Run the after-recovery hooks that failed or never ran."),
        "member replace": ("member", "Replace a broken member while the others still have quorum."),
        "fence": ("fence", "Stop etcd on every host, and keep it stopped."),
        "harden": ("harden", "Keep a wiped member from founding a cluster of its own."),
        "cleanup": ("runs", "Delete the old data that a run kept. This cannot be undone."),
    },
    "Prevent (CHANGES the hosts)": {
        "shutdown": ("power", "Stop Kubernetes and etcd in order, and certify the disks."),
        "startup": ("power", "Check clocks and disks, then bring everything back."),
        "maintain": ("maintain", "Compact and defragment the db; end a NOSPACE alarm."),
    },
    "Undo (CHANGES the hosts)": {
        "rollback": ("rollback", "Put everything back as it was before a run."),
    },
    "Prepare (leaves the hosts alone)": {
        "init": ("init", "Write an inventory, so that -i is no longer needed."),
        "rehearse": ("rehearse", "Break a real etcd cluster on this machine, and recover it."),
        "completion": ("help", "Print the completion script for bash, zsh or fish."),
        "help": ("help", "Explain verdicts, exit codes, the inventory, or safety."),
    },
    "Files (leaves the hosts alone)": {
        "inspect": ("inspect", "Explain a data dir, a db, a snapshot or a WAL."),
        "rebuild": ("rebuild", "Build the best snapshot that copied data dirs hold."),
        "evidence": ("evidence", "Pack what a post-mortem needs into one file. No secrets."),
    },
}
"""Of each command its module in this folder, and one sentence for ``requorum --help``."""

_BY_NAME = {typed.split()[0]: (module, does) for group in COMMANDS.values() for typed, (module, does) in group.items()}
_MEANT = {
    "doctor": "check --ready",
    "restore": "recover",
    "replace": "member replace",
    "stop": "shutdown",
    "defrag": "maintain",
    "undo": "rollback",
}
"""What other tools call a thing."""


class _Commands(click.Group):
    """Answers help, completion and misspelt commands from the table."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(_BY_NAME)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in _BY_NAME:
            return None
        module = importlib.import_module(f"requorum.cli.commands.{_BY_NAME[cmd_name][0]}")
        commands = (value for value in vars(module).values() if isinstance(value, click.Command))
        command = next(command for command in commands if command.name == cmd_name)
        for leaf in command.commands.values() if isinstance(command, click.Group) else [command]:
            if not any(param.name == "verbose" for param in leaf.params):
                leaf.params += log.options()
                env_vars.enable(leaf)
        return command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, ["on-call", *args[1:]] if args[:1] == ["--on-call"] else args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        near = [_MEANT[args[0]]] if args[0] in _MEANT else difflib.get_close_matches(args[0], _BY_NAME, n=1)
        if near and args[0] not in _BY_NAME and not ctx.resilient_parsing:
            ctx.fail(f"No such command '{args[0]}'. Did you mean '{near[0]}'?")
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(len(typed) for group in COMMANDS.values() for typed in group)
        for purpose, group in COMMANDS.items():
            with formatter.section(purpose):
                formatter.write_dl([(typed.ljust(width), does) for typed, (_, does) in group.items()])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        if not incomplete or incomplete[0].isalpha():
            return [
                CompletionItem(name, help=does) for name, (_, does) in _BY_NAME.items() if name.startswith(incomplete)
            ]
        return super().shell_complete(ctx, incomplete)


def _exit_codes() -> str:
    lines = [
        textwrap.fill(f"{code:>4}  {text}", 76, subsequent_indent=" " * 6) for code, text in errors.exit_codes().items()
    ]
    return "\b\nExit codes:\n" + "\n".join(lines)


@click.group(
    cls=_Commands,
    params=log.options(),
    context_settings={
        "help_option_names": ["-h", "--help"],
        "auto_envvar_prefix": "REQUORUM",
        "max_content_width": 100,
    },
    epilog=_exit_codes(),
)
@click.version_option(__version__, prog_name="requorum")
def cli() -> None:
    """Bring a dead etcd cluster back, with nothing lost that its disks still hold.

    Start with `requorum survey`: it only reads. New to this? `requorum on-call` leads the way.
    """
