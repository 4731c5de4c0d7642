"""The root command and its table of subcommands. Subcommands are imported on demand to keep help fast."""

import difflib
import importlib
import os
import textwrap
from typing import Any

import click
from click.shell_completion import CompletionItem

from requorum import __version__
from requorum.base import errors
from requorum.base.user_input import times_and_names
from requorum.cli import help_layout, log

_FORMER_NAMES = {"--source": "source-id"}
"""Maps an option to its name in earlier releases, so that its old environment variable still works."""
COMMANDS = {
    "Diagnose (read-only)": {
        "survey": ("survey", "Read the disks and show recovery options and any data loss."),
        "plan": ("plan", "Print every step of a recovery, with its exact commands."),
        "check": ("check", "Check the cluster's health and readiness for a recovery."),
        "status": ("status", "List leftover fences, locks and data, and what clears them."),
        "runs": ("runs", "List past and unfinished runs, with their outcomes."),
    },
    "Act (CHANGES the hosts)": {
        "on-call": ("on_call", "Walk through a recovery, one question at a time."),
        "recover": ("recover", "Recover etcd. Asks before it stops or moves anything."),
        "restore": ("restore", "Go back to a snapshot, and discard every later write."),
        "resume": ("recover", "Continue an interrupted run."),
        "hooks": ("hooks", "Run the after-recovery hooks that failed or never ran."),
        "member replace": ("member", "Replace a broken member while the others still have quorum."),
        "member join": ("member", "Join a reinstalled host to a serving kubeadm cluster."),
        "regenerate": ("regenerate", "Write damaged manifests, settings and certificates again."),
        "fence": ("fence", "Stop etcd on every host, and keep it stopped."),
        "harden": ("harden", "Prevent a wiped member from bootstrapping a new cluster."),
        "cleanup": ("runs", "Permanently delete the old data that a run set aside."),
    },
    "Prevent (CHANGES the hosts)": {
        "shutdown": ("power", "Stop Kubernetes, then etcd, and record each disk's state."),
        "startup": ("power", "Check clocks and disks, then start etcd and Kubernetes."),
        "maintain": ("maintain", "Compact and defragment the dbs; disarm a NOSPACE alarm."),
    },
    "Back up (CHANGES only backup stores and timers)": {
        "backup setup": ("backup", "Set up scheduled, encrypted backups and a recovery kit."),
        "backup create": ("backup", "Take a snapshot, test that it restores, and store it."),
        "backup archive": ("backup", "Ship the latest writes to the WAL archive."),
        "backup list": ("backup", "List the backups, and when each was last test-restored."),
        "backup show": ("backup", "Describe one backup, its files and its checks."),
        "backup verify": ("backup", "Restore a stored backup in a temporary etcd."),
        "backup get": ("backup", "Download and decrypt a backup's files into a directory."),
        "backup copy": ("backup", "Copy verified backups to another store."),
        "backup sign": ("backup", "Sign backups that are already stored."),
        "backup pin": ("backup", "Keep a backup, whatever the retention policy says."),
        "backup unpin": ("backup", "Let the retention policy apply to a backup again."),
        "backup delete": ("backup", "Delete one backup."),
        "backup prune": ("backup", "Delete the backups that a retention policy does not keep."),
        "backup probe": ("backup", "Test that every store can be written."),
        "backup schedule": ("backup", "Install, show or remove the timers that take backups."),
    },
    "Undo (CHANGES the hosts)": {
        "rollback": ("rollback", "Restore the data and configuration from before a run."),
    },
    "Many clusters (recover and approve CHANGE the hosts)": {
        "fleet init": ("fleet", "Write fleet.yaml from a directory of inventories."),
        "fleet check": ("fleet", "Check every cluster, and list the worst first."),
        "fleet survey": ("fleet", "Read every cluster's disks, and show each verdict."),
        "fleet backup": ("fleet", "Take, test and store a backup of every cluster."),
        "fleet archive": ("fleet", "Ship every cluster's new writes to its WAL archive."),
        "fleet recover": ("fleet", "Start the clusters that lose nothing; plan the others."),
        "fleet approve": ("fleet", "Run the plan that was saved for one cluster."),
        "fleet status": ("fleet", "Show the latest results, and what is overdue."),
        "fleet schedule": ("fleet", "Schedule checks, backups and archives on Kubernetes."),
        "fleet manifests": ("fleet", "Print the fleet's Kubernetes objects, for GitOps."),
    },
    "Find objects (read-only)": {
        "diff": ("objects", "List the objects that differ between two sources."),
        "history": ("objects", "List the surviving versions and deletions of objects."),
        "extract": ("objects", "Print objects, even deleted ones, as YAML for kubectl."),
    },
    "Prepare (does not change the hosts)": {
        "init": ("init", "Write an inventory file so that later commands can omit -i."),
        "rehearse": ("rehearse", "Break and recover a temporary etcd cluster on this machine."),
        "completion": ("help", "Print the completion script for bash, zsh or fish."),
        "help": ("help", "Explain verdicts, exit codes, the inventory, or safety."),
    },
    "Files (does not change the hosts)": {
        "inspect": ("inspect", "Describe a data dir, db, snapshot or WAL, and any damage."),
        "rebuild": ("rebuild", "Build a snapshot from copies of the members' data dirs."),
        "salvage": ("salvage", "Build a snapshot from damaged dbs; list what is missing."),
        "evidence": ("evidence", "Archive a run's records for a post-mortem, without secrets."),
    },
}
"""Each command's module in ``cli.commands`` and its one-line summary, grouped by help section."""

_BY_NAME = {
    name.split()[0]: (module, summary) for group in COMMANDS.values() for name, (module, summary) in group.items()
} | {
    "backup": ("backup", "Take backups, prove that they restore, and delete old ones."),
    "fleet": ("fleet", "Check, back up and recover many clusters at once."),
}
_SYNONYMS = {
    "doctor": "check --ready",
    "replace": "member replace",
    "join": "member join",
    "stop": "shutdown",
    "defrag": "maintain",
    "undo": "rollback",
    "undelete": "extract",
    "snapshot": "backup create",
    "snapshots": "backup list",
    "prune": "backup prune",
    "forget": "backup prune",
}
"""Command names from other tools, mapped to the requorum command to suggest."""


def purpose_of(name: str) -> str:
    """Return the summary of a command, such as ``backup create``, as a phrase."""
    summary = next((group[name][1] for group in COMMANDS.values() if name in group), _BY_NAME[name.split()[0]][1])
    return summary[0].lower() + summary[1:].removesuffix(".")


class _LazyGroup(click.Group):
    """A group that lists, completes and suggests commands from ``COMMANDS`` without importing them."""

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
                leaf.__class__ = help_layout.Command  # avoids having to pass cls= to every command
                _enable_env_vars(leaf)
        return command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, ["on-call", *args[1:]] if args[:1] == ["--on-call"] else args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        matches = [_SYNONYMS[args[0]]] if args[0] in _SYNONYMS else difflib.get_close_matches(args[0], _BY_NAME, n=1)
        if matches and args[0] not in _BY_NAME and not ctx.resilient_parsing:
            ctx.fail(f"No such command '{args[0]}'. Did you mean '{matches[0]}'?")
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(len(name) for group in COMMANDS.values() for name in group)
        for purpose, group in COMMANDS.items():
            with formatter.section(purpose):
                formatter.write_dl([(name.ljust(width), summary) for name, (_, summary) in group.items()])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        if not incomplete or incomplete[0].isalpha():
            return [
                CompletionItem(name, help=summary)
                for name, (_, summary) in _BY_NAME.items()
                if name.startswith(incomplete)
            ]
        return super().shell_complete(ctx, incomplete)


def _exit_codes() -> str:
    lines = [
        textwrap.fill(f"{code:>4}  {text}", 76, subsequent_indent=" " * 6) for code, text in errors.exit_codes().items()
    ]
    return "\b\nExit codes:\n" + "\n".join(lines)


@click.group(
    cls=_LazyGroup,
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
    """Recover a dead etcd cluster without losing anything that is still on disk.

    Start with `requorum survey`, which changes nothing. For a guided recovery, run `requorum on-call`.
    """


class _Option(click.Option):
    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        return next(filter(None, map(os.environ.get, env_var_names(self, ctx))), None)

    def type_cast_value(self, ctx: click.Context, value: Any) -> Any:
        if isinstance(self.type, click.Path) and isinstance(value, str | list | tuple):
            value = self._as_meant(value, ctx) if isinstance(value, str) else [self._as_meant(x, ctx) for x in value]
        return super().type_cast_value(ctx, value)

    def _as_meant(self, path: Any, ctx: click.Context) -> Any:
        """Expand ``~``, which a shell leaves alone after ``=``, and reject pasted quotes. An existing file wins."""
        if not isinstance(path, str) or os.path.lexists(path):
            return path
        if (problem := times_and_names.pasting_problem(path)) and not os.path.isdir(os.path.dirname(path)):
            raise click.BadParameter(problem, ctx, self)
        return os.path.expanduser(path)

    def get_error_hint(self, ctx: click.Context | None) -> str:
        hint = super().get_error_hint(ctx)
        if ctx and ctx.get_parameter_source(self.name or "") is click.core.ParameterSource.ENVIRONMENT:
            return f"{hint} (from {next(filter(os.environ.get, env_var_names(self, ctx)))})"
        return hint


def _enable_env_vars(command: click.Command) -> None:
    """Let the options of ``command`` be set through both current and legacy environment variables."""
    for param in command.params:
        if type(param) is click.Option:
            param.__class__ = _Option  # avoids having to pass cls= to every option


def env_var_names(option: click.Option, ctx: click.Context) -> list[str]:
    """Return the names of an option's environment variables, in order of precedence.

    click derives variable names from Python parameter names, which often differ from the option names. Earlier releases
    accepted click's names, so both forms are supported.
    """

    def variable(word: str) -> str:
        return f"{ctx.auto_envvar_prefix}_{word}".upper().replace("-", "_")

    click_name = variable(option.name or "")
    documented = [variable(flag[2:]) for flag in option.opts if flag.startswith("--")]
    shared = [option.envvar] if isinstance(option.envvar, str) else list(option.envvar or ())
    former = [variable(_FORMER_NAMES[flag]) for flag in option.opts if flag in _FORMER_NAMES]
    return [*(name for name in documented if name != click_name), *shared, click_name, *former]
