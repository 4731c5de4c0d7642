"""The options that several commands share."""

from __future__ import annotations

import functools
import math
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click
from click.core import ParameterSource

from requorum.cli import auth_options, completion

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection

F = TypeVar("F", bound=Callable[..., Any])
JSONPATH = "jsonpath="


class _Format(click.Choice[str]):
    """One of some words, or ``jsonpath=TEMPLATE``: a template that cannot be read is said before anything is done."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        if not value.startswith(JSONPATH):
            return super().convert(value, param, ctx)
        from requorum.cli import jsonpath

        jsonpath.parsed(value.removeprefix(JSONPATH))
        return str(value)


def output(*more: str) -> Callable[[F], F]:
    """``-o``, with ``more`` formats than every command has."""
    formats = ["table", "wide", "json", "yaml", *more, JSONPATH]
    return click.option(
        "-o",
        "--output",
        type=_Format(formats),
        default="table",
        metavar="FORMAT",
        help=f"One of {', '.join(formats)}TEMPLATE. Progress goes to standard error.",
    )


def for_programs(output: str) -> bool:
    """Whether an answer is wanted as data."""
    return output not in ("table", "wide")


def run(func: F) -> F:
    """The argument ``RUN``."""
    return click.argument("run", shell_complete=completion.runs)(func)


def source(func: F) -> F:
    """``--source``."""
    text = "Rebuild from this source (by its name in the survey)."
    return click.option("--source", default="", metavar="ID", shell_complete=completion.sources, help=text)(func)


def explain(func: F) -> F:
    """``--explain``."""
    return click.option("--explain", is_flag=True, help="Also show why: the rule, and what proves it.")(func)


def duration(name: str, default: str | None, text: str) -> Callable[[F], F]:
    """A timeout option, in seconds. A number without a unit is seconds."""
    parse = partial(_seconds, bare_unit="s", below=1e6, examples="90s, 10m or 1h")
    return click.option(name, default=default, callback=parse, metavar="TIME", help=text)


def age(name: str, text: str) -> Callable[[F], F]:
    """An age option, in seconds. The unit is required: ``30`` taken for seconds would select nearly everything."""
    parse = partial(_seconds, bare_unit="", below=math.inf, examples="12h, 30d or 2w")
    return click.option(name, callback=parse, metavar="DURATION", help=text)


def _seconds(
    _ctx: click.Context, _param: click.Parameter, value: str | None, *, bare_unit: str, below: float, examples: str
) -> float | None:
    """Parse a number with one of the units s, m, h, d and w."""
    if value is None:
        return None
    units = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 7 * 86400}
    number, unit = (value[:-1], value[-1]) if value[-1:] in units else (value, bare_unit)
    try:
        seconds = float(number) * units[unit]
    except (ValueError, KeyError):
        seconds = math.nan
    if not 0 <= seconds < below:
        raise click.BadParameter(f"not a duration: {value!r}; use {examples}")
    return seconds


def again(where: HostSelection, powered_off: Sequence[str] = ()) -> list[str]:
    """The options that name the same hosts once more, as far as they were typed."""
    words = _given(
        ("-i", str(where.inventory_path or "") if where.typed else ""),
        ("--hosts", where.hosts),
        ("--cluster", where.cluster),
        ("-u", where.user),
        ("--private-key", where.key),
        ("--etcd-dir", str(where.etcd_dir or "")),
        *(("--powered-off", name) for name in powered_off),
    )
    words += auth_options.again(where.etcd_auth)
    return [*words, "-K"] if where.password is _password else words


def sources_again(
    *, snapshots: Sequence[str] = (), source: str = "", without: Sequence[str] = (), seen_revision: int = 0
) -> list[str]:
    """The same for what a recovery is to be made from."""
    return _given(
        *(("--snapshot", name) for name in snapshots),
        ("--source", source),
        *(("--without", name) for name in without),
        ("--seen-revision", str(seen_revision or "")),
    )


def _given(*pairs: tuple[str, str]) -> list[str]:
    return [word for option, value in pairs if value for word in (option, value)]


def where(func: F) -> F:
    """All that says which hosts are meant, and which cluster on them; the command gets one :class:`HostSelection`."""

    @functools.wraps(func)
    def wrapped(*args: Any, where: HostSelection, cluster: str, **others: Any) -> Any:
        from requorum.cli.terminal import host_options

        where = replace(where, cluster=cluster, etcd_auth=auth_options.take(others))
        host_options.remember(again(where))
        return func(*args, where=where, **others)

    made: Any = wrapped
    for option in reversed(auth_options.OPTIONS):
        made = option(made)
    made = click.option(
        "--cluster",
        default="",
        envvar="REQUORUM_CLUSTER",
        metavar="NAME",
        help="Another etcd on the same hosts, such as events (etcd-events); recover, shutdown and startup take all, too.",
    )(made)
    result: F = hosts(made)
    return result


def hosts(func: F) -> F:
    """``-i``, ``--hosts`` and what goes with them; the command gets one :class:`HostSelection`. ``-b`` is taken because
    whoever runs
    Ansible types it: a user who is not root becomes it by sudo in any case."""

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
        **others: Any,
    ) -> Any:
        from requorum.cli.terminal import console as terminal_console
        from requorum.operations.hosts import HostSelection

        source = click.get_current_context().get_parameter_source("inventory_path")
        at = HostSelection(
            inventory_path=inventory_path,
            hosts=hosts,
            user=user,
            key=private_key,
            etcd_dir=etcd_dir,
            wait=wait,
            typed=source is ParameterSource.COMMANDLINE,
            password=_password if ask_become_pass else str,
            accept=_accept if sys.stdin.isatty() and sys.stderr.isatty() else None,
            tell=functools.partial(terminal_console.say, err=True),
        )
        return func(*args, where=at, **others)

    made: Any = wrapped
    for option in (
        duration("--wait", "0", "How long to wait for hosts that are still booting (90s, 10m, 1h)."),
        etcd_dir,
        click.option("-K", "--ask-become-pass", is_flag=True, help="Ask for the sudo password of the hosts."),
        click.option("-b", "--become", is_flag=True, hidden=True),
        click.option("--private-key", default="", metavar="FILE", help="The key to log in with, as Ansible's."),
        click.option("-u", "--user", default="", help="Whom to log in as where the inventory does not say it."),
        click.option(
            "--hosts",
            default="",
            metavar="A,B,C",
            shell_complete=completion.hosts,
            help="Host names instead of an inventory.",
        ),
        click.option(
            "-i",
            "--inventory",
            "inventory_path",
            type=click.Path(path_type=Path),
            envvar=["REQUORUM_INVENTORY", "ANSIBLE_INVENTORY"],
            help="An Ansible (Kubespray) inventory, or requorum's own (default: ./requorum.yaml or ./inventory.yaml).",
        ),
    ):
        made = option(made)
    result: F = made
    return result


def _accept(text: str) -> bool:
    """Show host keys, and ask whether they are the right ones."""
    from requorum.cli.terminal import console

    console.console(err=True).print(*text.split("\n"), sep="\n")
    return click.confirm("Are these their keys?", err=True)


@functools.cache  # nobody types it twice
def _password() -> str:
    return str(click.prompt("sudo password of the hosts", hide_input=True, err=True))


def etcd_dir(func: F) -> F:
    """``--etcd-dir``."""
    return click.option(
        "--etcd-dir",
        "--tools",
        type=click.Path(path_type=Path, exists=True, file_okay=False),
        help="The folder with etcd, etcdctl and etcdutl (default: the inventory's tools, then the PATH).",
    )(func)


def snapshots(func: F) -> F:
    """``--snapshot``."""
    return click.option(
        "--snapshot",
        "snapshots",
        multiple=True,
        help="A snapshot file to consider as a source, here or on a host (HOST:/path). Can be repeated.",
    )(func)


def seen_revision(func: F) -> F:
    """``--seen-revision``."""
    return click.option(
        "--seen-revision",
        type=click.IntRange(min=0),
        default=0,
        metavar="N",
        help="A revision that was certainly served, from your monitoring or an API object's resourceVersion.",
    )(func)


def powered_off(func: F) -> F:
    """``--powered-off``."""
    return click.option(
        "--powered-off",
        multiple=True,
        metavar="NAME",
        shell_complete=completion.hosts,
        help="A host that is certainly off, or its member's name or ID. Can be repeated.",
    )(func)


def without(func: F) -> F:
    """``--without``."""
    return click.option(
        "--without",
        multiple=True,
        metavar="HOST",
        shell_complete=completion.hosts,
        help="A host that is gone or not to be touched, or its member's name or ID. Can be repeated.",
    )(func)
