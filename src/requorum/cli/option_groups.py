"""The named groups of shared options, for the help, the man pages and the manual.

Options that say where a cluster is and how to work on it are grouped. Those that decide what a command does are its own.
"""

import enum
from collections.abc import Iterable

import click


class OptionGroup(enum.Enum):
    """The title of each group, in the order of the help."""

    CLUSTER = "Cluster selection"
    FLEET = "Fleet selection"
    ENGINE = "Fleet engine"
    MANAGEMENT = "Management cluster"
    WORKLOADS = "StatefulSets and containers"
    HOSTS = "Host access"
    AUTHENTICATION = "etcd authentication"
    BACKUPS = "Backup access"
    CHECKS = "Checks"
    LOGGING = "Logging"


_GROUP_OF: dict[click.Parameter, OptionGroup] = {}
"""The key is the option and not its flag, because a flag such as ``--namespace`` has several meanings."""


def assign(group: OptionGroup, params: Iterable[click.Parameter]) -> None:
    """Put options in a group."""
    _GROUP_OF.update(dict.fromkeys(params, group))


def split(params: Iterable[click.Parameter]) -> tuple[list[click.Option], dict[OptionGroup, list[click.Option]]]:
    """Return a command's own options, and its shared ones by group. Hidden options are omitted."""
    visible = [param for param in params if isinstance(param, click.Option) and not param.hidden]
    shared = {}
    for group in OptionGroup:
        if members := [option for option in visible if _GROUP_OF.get(option) is group]:
            shared[group] = members
    return [option for option in visible if option not in _GROUP_OF], shared
