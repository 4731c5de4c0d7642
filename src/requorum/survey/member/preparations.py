"""Read what a systemd unit does for its program before that runs (systemd.exec(5) and systemd.service(5))."""

import os
import re
from collections.abc import Iterator, Sequence

from requorum.deployments.systemd import unitfile
from requorum.deployments.systemd.unitfile import Assignment
from requorum.hosts.connection import Connection
from requorum.hosts.system import systemd
from requorum.survey.evidence.start import Preparation

_SETTINGS = {
    "LoadCredential": ("credentials", ""),
    "LoadCredentialEncrypted": ("credentials", ""),
    "SetCredential": ("credentials", ""),
    "SetCredentialEncrypted": ("credentials", ""),
    "ImportCredential": ("credentials", ""),
    # The check of permissions already assumes that the user is in every group but root's.
    "Group": ("privileges", r"(^|\s)(root|0)(\s|$)"),
    "SupplementaryGroups": ("privileges", r"(^|\s)(root|0)(\s|$)"),
    "AmbientCapabilities": ("privileges", r"(?i)^~|CAP_DAC_"),
    "ExecStart": ("privileges", r"^[-@:]*[+!]"),
    "StateDirectory": ("own directories", ""),
    "BindPaths": ("own mounts", ""),
    "BindReadOnlyPaths": ("own mounts", ""),
    "RootDirectory": ("own mounts", ""),
    "RootImage": ("own mounts", ""),
}
"""What each directive does, if its value matches the pattern."""
_COMMANDS = ("ExecCondition", "ExecStartPre")


def read(host: Connection, units: Sequence[str]) -> tuple[Preparation, ...]:
    """Return the preparations of some units. Raises RequorumError if systemd does not respond."""
    found = host.call(systemd.show_units, [*units])
    return tuple(item for unit in found for item in among(unitfile.read_assignments(host, unit)))


def among(assignments: Sequence[Assignment]) -> Iterator[Preparation]:
    """Yield the preparations that a unit's assignments make. An empty one resets the earlier ones of its directive."""
    for number, item in enumerate(assignments):
        if not item.value or any(later.key == item.key and not later.value for later in assignments[number:]):
            continue
        if item.key in _COMMANDS:
            program = os.path.basename(item.value.split()[0].lstrip("-@:+!").strip("\"'"))
            yield Preparation(what=program, setting=item.key, where=item.location)
        elif item.key in _SETTINGS and re.search(_SETTINGS[item.key][1], item.value):
            yield Preparation(what=_SETTINGS[item.key][0], setting=item.key, where=item.location)
