"""The options that several commands share."""

from __future__ import annotations

import functools
import math
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import fields, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click
from click.core import ParameterSource

from requorum.base.user_input import times_and_names
from requorum.cli import auth_options, completion, option_groups
from requorum.cli.option_groups import OptionGroup
from requorum.plans.choices import NO_CHOICES, Choices
from requorum.verdict.start_checks import RECORDED_REVISION, START_CHECKS

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection

F = TypeVar("F", bound=Callable[..., Any])
T = TypeVar("T")
JSONPATH = "jsonpath="
REPORT_FORMATS = ("table", "json", "yaml")
_EXCLUDE_FROM_RECOVERY = (
    "Exclude a host from the recovery and leave it unchanged. The survey still reads its disk. The host must "
    "not be running etcd, and the remaining members must form a majority."
)


class _Format(click.Choice[str]):
    """An output format name or ``jsonpath=TEMPLATE``. The template is validated before the command runs."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        if not value.startswith(JSONPATH):
            return super().convert(value, param, ctx)
        from requorum.cli import jsonpath

        jsonpath.parse(value.removeprefix(JSONPATH))
        return str(value)


def output(
    *extra_formats: str, names: str = "run IDs (for a survey, only the IDs of the recovery sources)"
) -> Callable[[F], F]:
    """Return a decorator that adds ``-o``, with ``extra_formats``. ``names`` describes what ``-o name`` prints."""
    formats = ["table", "wide", "json", "yaml", *extra_formats, JSONPATH]
    name_help = f" Use `-o name` to print only {names}." if "name" in extra_formats else ""
    return click.option(
        "-o",
        "--output",
        type=_Format(formats),
        default="table",
        metavar="FORMAT",
        help=f"The output format: {', '.join(formats)}TEMPLATE (default: table).{name_help} Progress messages "
        "are written to standard error.",
    )


def snapshot_target(note: str = "") -> Callable[[F], F]:
    """Return a decorator that adds ``-o`` as the snapshot to write. ``note`` is appended to the help text."""
    text = f"Write the snapshot to this file, which must not exist yet. {note}".rstrip()
    return click.option("-o", "--output", "target", required=True, type=click.Path(path_type=Path), help=text)


def report_format(func: F) -> F:
    """Add ``--format`` to a command whose ``-o`` names a file."""
    text = "The format of the report (default: table)."
    return click.option("--format", "how", type=click.Choice(REPORT_FORMATS), default="table", help=text)(func)


def is_machine_readable(output: str) -> bool:
    """Return whether the output format is machine-readable."""
    return output not in ("table", "wide")


def run(func: F) -> F:
    """Add the ``RUN`` argument to a command."""
    return click.argument("run", shell_complete=completion.runs)(func)


def source(func: F) -> F:
    """Add ``--source`` to a command."""
    text = (
        "Rebuild from the recovery source with this ID, as listed by `requorum survey`. Use this option to "
        "resolve an undecided verdict or to override the recommended source."
    )
    return click.option("--source", default="", metavar="ID", shell_complete=completion.sources, help=text)(func)


def explain(func: F) -> F:
    """Add ``--explain`` to a command."""
    return click.option(
        "--explain",
        is_flag=True,
        help="Show the rule that decided the verdict and the evidence for it. Also show any findings, recovery "
        "sources and other details that are shortened or omitted by default.",
    )(func)


def duration(name: str, default: str | None, text: str) -> Callable[[F], F]:
    """Return a decorator that adds a timeout option, parsed into seconds. The default unit is seconds."""
    parse = partial(_parse_seconds, bare_unit="s", below=1e6, examples="90s, 10m or 1h")
    return click.option(name, default=default, callback=parse, metavar="TIME", help=text)


def age(name: str, text: str) -> Callable[[F], F]:
    """Return a decorator that adds an option for an age, such as ``30d``. The value is converted to seconds.

    The unit is required. Otherwise ``30``, intended as days, could be read as seconds and select nearly every run.
    """
    parse = partial(_parse_seconds, bare_unit="", below=math.inf, examples="12h, 30d or 2w")
    return click.option(name, callback=parse, metavar="DURATION", help=text)


def _parse_seconds(
    _ctx: click.Context, _param: click.Parameter, value: str | None, *, bare_unit: str, below: float, examples: str
) -> float | None:
    """Convert a duration to seconds."""
    if value is None:
        return None
    try:
        seconds = times_and_names.parse_duration(value, bare_unit=bare_unit)
    except ValueError:
        seconds = math.nan
    if not 0 <= seconds < below:
        raise click.BadParameter(f"invalid duration {value!r}; use a value such as {examples}")
    return seconds


def parse_time(_ctx: click.Context, _param: click.Parameter, text: str | None) -> float | None:
    """Convert an option's value to a Unix time in the past."""
    try:
        moment = None if text is None else times_and_names.parse_time(text)
    except ValueError as err:
        raise click.BadParameter(str(err)) from None
    if moment and moment > time.time():
        raise click.BadParameter(f"{text!r} is in the future; a time without a zone is this machine's local time")
    return moment


def parse_point(ctx: click.Context, param: click.Parameter, text: str | None) -> int | float | None:
    """Convert an option's value to a revision, which is an int, or to a Unix time, which is a float."""
    if text is None:
        return None
    from requorum.base.user_input import times

    try:
        if (revision := times.parse_revision(text)) is not None:
            return revision
    except ValueError as err:
        raise click.BadParameter(str(err)) from None
    if times.BACKUP_ID.fullmatch(text) and not ctx.resilient_parsing:
        from requorum.cli.terminal import console

        # The snapshot is from just after that time, so the state at that time can come from an earlier backup.
        advice = "to use the backup itself, name it as the source and omit `--at`"
        console.print_lines(f"note: {text} is read as the time at which that backup began; {advice}", err=True)
    try:
        return float(parse_time(ctx, param, text) or 0)
    except click.BadParameter as err:
        advice = "to find a revision number instead, run `requorum history live --deleted`"
        raise click.BadParameter(f"{err.message}; {advice}") from None


def selection_args(where: HostSelection, choices: Choices = NO_CHOICES) -> list[str]:
    """Return the command-line arguments that pass the hosts and credentials in ``where`` to another command.

    ``-i`` is included only if it was given on the command line. Of the ``choices``, only ``--powered-off`` selects hosts.
    """
    args = _nonempty_args(
        ("-i", str(where.inventory_path or "") if where.typed else ""),
        ("--hosts", where.hosts),
        *where.workload.args,
        ("--cluster", where.cluster),
        ("-u", where.user),
        ("--private-key", where.key),
        ("--etcd-dir", str(where.etcd_dir or "")),
        *(("--powered-off", name) for name in choices.powered_off),
    )
    args += auth_options.credential_args(where.etcd_auth)
    args += _nonempty_args(*(("--identity", str(path)) for path in where.identities if path != where.kit))
    args += _nonempty_args(("--kit", str(where.kit or "")))
    return [*args, "-K"] if where.password is prompt_sudo_password else args


def source_args(
    *,
    snapshots: Sequence[str] = (),
    source: str = "",
    without: Sequence[str] = (),
    seen_revision: int = 0,
    stores: Sequence[str] = (),
    ignored_checks: Sequence[str] = (),
    drop_leased_keys: bool = False,
) -> list[str]:
    """Return the arguments that pass the given recovery options to another command."""
    choices = Choices(snapshots=(*snapshots,), source=source, without=(*without,), seen_revision=seen_revision)
    repeated = [*(("--store", url) for url in stores), *(("--ignore-check", name) for name in ignored_checks)]
    return [*replace(choices, drop_leased_keys=drop_leased_keys).args, *_nonempty_args(*repeated)]


def _nonempty_args(*pairs: tuple[str, str]) -> list[str]:
    return [word for option, value in pairs if value for word in (option, value)]


def cluster_selection(func: F) -> F:
    """Add the host, cluster and credential options. The command receives a HostSelection as ``where``."""
    return _selection(func, with_credentials=True)


def input_places(func: F) -> F:
    """Add the options that reach ``HOST:/PATH`` and stored backups. The command receives them as ``where``."""
    return _selection(stores(func), with_credentials=False)


def _selection(func: F, *, with_credentials: bool) -> F:
    @functools.wraps(func)
    def wrapped(*args: Any, where: HostSelection, cluster: str, identities: tuple[Path, ...], **kwargs: Any) -> Any:
        from requorum.cli.terminal import current_call
        from requorum.survey.datafiles.files import require_file_names

        require_file_names(identities)
        if kit := kwargs.pop("kit"):
            open_kit(kit)
        where = replace(where, cluster=cluster, identities=identities, kit=kit)
        if with_credentials:
            where = replace(where, etcd_auth=auth_options.pop_credentials(kwargs))
        evidence: dict[str, Any] = {
            key: kwargs[key]
            for key in kwargs.keys() & {"snapshots", "stores", "seen_revision", "ignored_checks", "drop_leased_keys"}
        }
        purpose = [f"--{key.replace('_', '-')}" for key in ("move", "drill", "with_controllers") if kwargs.get(key)]
        current_call.remember([*selection_args(where), *source_args(**evidence), *purpose])
        return func(*args, where=where, **kwargs)

    command: Any = _kit(identities(wrapped))
    if with_credentials:
        command = credentials(command)
    cluster_option = click.option(
        "--cluster",
        default="",
        envvar="REQUORUM_CLUSTER",
        metavar="NAME",
        help="Select another etcd cluster on the same hosts: 'events' for Kubespray's etcd-events, or a "
        "cluster defined in the inventory. The backup, recover, shutdown, startup and status commands also accept "
        "'all'.",
    )
    command = shared(OptionGroup.CLUSTER, cluster_option)(command)
    result: F = host_selection(command)
    return result


def as_choices(command: Callable[..., T]) -> Callable[..., T]:
    """Pass every option that is named after a field of :class:`Choices` as ``choices``. This is the last decorator."""

    @functools.wraps(command)
    def wrapped(*args: Any, **kwargs: Any) -> T:
        given = {field.name: kwargs.pop(field.name) for field in fields(Choices) if field.name in kwargs}
        return command(*args, choices=Choices(**given), **kwargs)

    return wrapped


def credentials(func: F) -> F:
    """Add the options that supply etcd credentials."""
    return shared(OptionGroup.AUTHENTICATION, *auth_options.OPTIONS)(func)


def report_unused(where: HostSelection, reason: str, *names: str) -> None:
    """Say why the parameters ``names`` have no effect, if they are on the command line."""
    context = click.get_current_context()
    for param in context.command.params:
        if param.name in names and context.get_parameter_source(param.name) is ParameterSource.COMMANDLINE:
            name = param.opts[-1] if isinstance(param, click.Option) else param.human_readable_name
            where.tell(f"note: {name} is not used, because {reason}")


def host_selection(func: F) -> F:
    """Add the inventory and ssh options. The command receives a HostSelection as ``where``.

    ``-b`` is accepted because Ansible users expect it. It has no effect: a non-root login always uses sudo.
    """

    @functools.wraps(func)
    def wrapped(
        *args: Any,
        inventory_path: Path | None,
        hosts: str,
        user: str,
        private_key: str,
        become: bool,
        ask_become_pass: bool,
        etcd_dir: Path | None,
        wait: float,
        **kwargs: Any,
    ) -> Any:
        from requorum.inventory.workloads import WorkloadSelection
        from requorum.operations.hosts import HostSelection

        workload = {name.removeprefix(_WORKLOAD): kwargs.pop(name) for name in [*kwargs] if name.startswith(_WORKLOAD)}
        context = click.get_current_context()
        source = context.get_parameter_source("inventory_path")
        selection = HostSelection(
            inventory_path=inventory_path,
            hosts=hosts,
            user=user,
            key=private_key,
            etcd_dir=etcd_dir,
            wait=wait,
            typed=source is ParameterSource.COMMANDLINE,
            password=prompt_sudo_password if ask_become_pass else str,
            accept=_confirm_host_keys if sys.stdin.isatty() and sys.stderr.isatty() else None,
            tell=_tell,
            for_backups=context.find_root().invoked_subcommand == "backup",
            workload=WorkloadSelection(**workload),
        )
        return func(*args, where=selection, **kwargs)

    inventory_option = click.option(
        "-i",
        "--inventory",
        "inventory_path",
        type=click.Path(path_type=Path),
        envvar=["REQUORUM_INVENTORY", "ANSIBLE_INVENTORY"],
        help="An Ansible (Kubespray) inventory file or directory, or a requorum inventory (default: "
        "./requorum.yaml, then ./inventory.yaml).",
    )
    hosts_option = click.option(
        "--hosts",
        default="",
        metavar="A,B,C",
        shell_complete=completion.hosts,
        help="Comma-separated hosts (HOST or USER@HOST) to use instead of an inventory. With -i, use only "
        "these hosts from the inventory.",
    )
    command: Any = stack(
        shared(OptionGroup.CLUSTER, inventory_option, hosts_option),
        shared(OptionGroup.WORKLOADS, *_workload_options(func)),
        login,
        wait,
    )(wrapped)
    result: F = command
    return result


_WORKLOAD = "workload_"


def _workload_options(func: Callable[..., Any]) -> Iterator[Callable[[Any], Any]]:
    """Yield the options that select a StatefulSet or containers, except any that the command has already."""
    taken = {flag for param in getattr(func, "__click_params__", ()) for flag in param.opts}
    for flag, name, metavar, text in (
        ("--statefulset", "statefulset", "NAMESPACE/NAME", "Use the etcd in this StatefulSet instead of an inventory."),
        ("--context", "context", "NAME", "The kubectl context of the StatefulSet."),
        ("--kubeconfig", "kubeconfig", "FILE", "The kubeconfig of the StatefulSet's cluster."),
        ("--compose", "compose", "FILE", "Use the etcd containers of this Compose file, here or on --hosts."),
        ("--container", "containers", "A,B,C", "Use these Docker or Podman containers, here or on --hosts."),
        ("--helper-image", "helper_image", "IMAGE", "An image with Python and sh, for reading their volumes."),
        ("--pod-overlay", "pod_overlay", "FILE", "Changes to requorum's pods that the namespace requires."),
    ):
        variable = "REQUORUM_HELPER_IMAGE" if name == "helper_image" else None
        if flag not in taken:
            yield click.option(flag, _WORKLOAD + name, default="", metavar=metavar, envvar=variable, help=text)


def wait(func: F) -> F:
    """Add ``--wait`` to a command."""
    text = "How long to wait for hosts that are still booting, such as 90s, 10m or 1h (default: 0)."
    return shared(OptionGroup.HOSTS, duration("--wait", "0", text))(func)


def login(func: F) -> F:
    """Add the ssh and sudo options, and ``--etcd-dir``, to a command."""
    return shared(
        OptionGroup.HOSTS,
        click.option("-u", "--user", default="", help="The ssh user for hosts that have no user in the inventory."),
        click.option(
            "--private-key",
            default="",
            metavar="FILE",
            help="The ssh private key to use if the inventory does not specify one.",
        ),
        click.option("-b", "--become", is_flag=True, hidden=True),
        click.option(
            "-K", "--ask-become-pass", is_flag=True, help="Prompt once for the sudo password to use on the hosts."
        ),
        etcd_dir,
    )(func)


def stack(*decorators: Callable[[Any], Any]) -> Callable[[F], F]:
    """Combine option decorators into one. The help lists the options in this order."""
    return lambda func: functools.reduce(lambda command, add: add(command), reversed(decorators), func)


def shared(group: OptionGroup, *decorators: Callable[[Any], Any]) -> Callable[[F], F]:
    """Combine option decorators into one. The help lists the options in ``group``, after the command's own."""

    def add(func: F) -> F:
        earlier = len(getattr(func, "__click_params__", ()))
        command: F = stack(*decorators)(func)
        option_groups.assign(group, getattr(command, "__click_params__", [])[earlier:])
        return command

    return add


def _tell(text: str) -> None:
    """Print an operation's note. The guide runs several commands, but prints each note once."""
    from requorum.cli.terminal import console, shown
    from requorum.survey.datafiles import workspace

    if shown.is_new(workspace.topic_of(text)):
        console.print_lines(text, err=True)


def _confirm_host_keys(text: str) -> bool:
    """Show ssh host keys, and return whether the operator trusts them."""
    from requorum.cli.terminal import console

    console.console(err=True).print(*text.split("\n"), sep="\n")
    return click.confirm("Are these host keys correct?", err=True)


@functools.cache  # prompt only once
def prompt_sudo_password() -> str:
    """Ask for the sudo password."""
    return str(click.prompt("sudo password for the hosts", hide_input=True, err=True))


def etcd_dir(func: F) -> F:
    """Add ``--etcd-dir`` to a command."""
    return click.option(
        "--etcd-dir",
        "--tools",
        type=click.Path(path_type=Path, exists=True, file_okay=False),
        help="The directory on this machine that contains etcd and etcdctl (default: the inventory's "
        "'tools' setting, then PATH). Hosts that lack these binaries get a copy when needed.",
    )(func)


def snapshots(func: F) -> F:
    """Add ``--snapshot`` to a command."""
    return click.option(
        "--snapshot",
        "snapshots",
        metavar="FILE",
        multiple=True,
        help="A backup, data dir or WAL directory to consider as a recovery source: a path or a quoted glob on this "
        "machine, HOST:/PATH for a host in the inventory, `latest`, or a stored backup's ID. Can be repeated.",
    )(func)


_CHECK_NAMES = [*(check.name for check in START_CHECKS), RECORDED_REVISION]


def ignore_check(func: F) -> F:
    """Add ``--ignore-check`` to a command."""
    option = click.option(
        "--ignore-check",
        "ignored_checks",
        metavar="NAME",
        type=click.Choice(_CHECK_NAMES),
        multiple=True,
        help=f"Do not stop for a failure of this check. Can be repeated. The checks: {', '.join(_CHECK_NAMES)}.",
    )
    return shared(OptionGroup.CHECKS, option)(func)


def ignored_checks(func: F) -> F:
    """Add ``--ignore-check`` below :func:`cluster_selection`. The command receives the names in ``where``."""

    @functools.wraps(func)
    def wrapped(*args: Any, where: HostSelection, ignored_checks: tuple[str, ...], **kwargs: Any) -> Any:
        return func(*args, where=replace(where, ignored_checks=ignored_checks), **kwargs)

    command: Any = wrapped
    result: F = ignore_check(command)
    return result


def stores(func: F) -> F:
    """Add ``--store`` below :func:`cluster_selection`. The command receives the URLs in ``where``."""

    @functools.wraps(func)
    def wrapped(*args: Any, where: HostSelection, stores: tuple[str, ...], **kwargs: Any) -> Any:
        from requorum.base.errors import UsageError
        from requorum.cli.terminal import current_call
        from requorum.operations import recovery_stores

        try:
            recovery_stores.named((), stores)
        except UsageError:
            current_call.remember(())  # no suggestion may repeat a URL with credentials
            raise
        where = replace(where, stores=stores)
        return func(*args, where=where, **kwargs)

    command: Any = wrapped
    option = click.option(
        "--store",
        "stores",
        metavar="URL",
        multiple=True,
        help="A backup store to read: a directory, HOST:/PATH or s3://BUCKET/PREFIX. Can be repeated. The "
        "inventory's stores and the default directory need no option.",
    )
    result: F = shared(OptionGroup.BACKUPS, option)(command)
    return result


def identities(func: F) -> F:
    """Add ``--identity`` to a command."""
    option = click.option(
        "--identity",
        "identities",
        type=click.Path(path_type=Path, readable=False),
        metavar="FILE",
        multiple=True,
        envvar="REQUORUM_IDENTITY",
        callback=_unlock_identities,
        help="The private key that decrypts age-encrypted backups. It never leaves this machine. Its passphrase is asked "
        "for, or read from the file that REQUORUM_IDENTITY_PASSPHRASE_FILE names. Can be repeated.",
    )
    return shared(OptionGroup.BACKUPS, option)(func)


def _unlock_identities(context: click.Context, _: click.Parameter, paths: tuple[Path, ...]) -> tuple[Path, ...]:
    """Ask for passphrases now, because a key is first used in a thread, behind a progress display."""
    if paths and not context.resilient_parsing and sys.stdin and sys.stdin.isatty():
        from requorum.survey.datafiles.unpacking.identities import ask_for_passphrase

        for path in paths:
            if not ask_for_passphrase(path, lambda text: str(click.prompt(text, hide_input=True, err=True))):
                raise click.BadParameter(f"the passphrase does not open {path}")
    return paths


def _kit(func: F) -> F:
    option = click.option(
        "--kit",
        type=click.Path(path_type=Path, readable=False),
        metavar="FILE",
        help="The recovery kit from `requorum backup setup`. It supplies the stores and the keys and, unless you name "
        "others, the hosts. Its passphrase is asked for, or read from the file that REQUORUM_KIT_PASSPHRASE_FILE names.",
    )
    return shared(OptionGroup.BACKUPS, option)(func)


def open_kit(path: Path) -> None:
    """Read a kit and ask for its passphrase now, because it is next used in a thread. Raises UsageError."""
    from requorum.inventory import kit_file

    def ask(text: str) -> str:
        return str(click.prompt(text, hide_input=True, err=True))

    kit_file.load(path, ask if sys.stdin and sys.stdin.isatty() else None)


def verify(func: F) -> F:
    """Add ``--verify`` to a survey."""
    text = "Read every file in full, and verify hashes, records and checksums."
    return click.option("--verify", is_flag=True, help=text)(func)


def drop_leased_keys(func: F) -> F:
    """Add ``--drop-leased-keys``."""
    return click.option(
        "--drop-leased-keys",
        is_flag=True,
        help="If writes are lost, delete the locks and other leased keys that may go back to a former holder, before "
        "any client can connect. Kubernetes' keys are kept, and so are keys whose holder is known to be unchanged.",
    )(func)


def seen_revision(func: F) -> F:
    """Add ``--seen-revision`` to a command."""
    return click.option(
        "--seen-revision",
        type=click.IntRange(min=0),
        default=0,
        metavar="N",
        help="A revision that the cluster is known to have reached, taken from monitoring or a Kubernetes "
        "object's resourceVersion. If the data ends at a lower revision, the command reports lost writes.",
    )(func)


def powered_off(func: F) -> F:
    """Add ``--powered-off`` to a command."""
    return click.option(
        "--powered-off",
        multiple=True,
        metavar="NAME",
        shell_complete=completion.hosts,
        help="Declare that a host is powered off, and skip it. Use this only if you are sure. Accepts a host "
        "name, member name or hexadecimal member ID. Can be repeated.",
    )(func)


def without(effect: str = _EXCLUDE_FROM_RECOVERY) -> Callable[[F], F]:
    """Return a decorator that adds ``--without``. ``effect`` describes what the option does in that command."""
    return click.option(
        "--without",
        multiple=True,
        metavar="HOST",
        shell_complete=completion.hosts,
        help=f"{effect} Accepts a host name, member name or hexadecimal member ID. Can be repeated.",
    )
