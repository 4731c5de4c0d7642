"""List the units that might run etcd under a name other than ``etcd.service``."""

import re

from requorum.deployments.wrappers import programs
from requorum.hosts.connection import Connection

_MAX_UNITS = 32
_LIST = (
    "systemctl list-units --all --plain --full --no-legend --type=service '*etcd*' | cut -d ' ' -f 1; "
    # systemd forgets a unit that is stopped and disabled, so look at the files too.
    "for d in /etc/systemd/system /usr/local/lib/systemd/system /usr/lib/systemd/system /lib/systemd/system; do "
    'ls -d "$d"/*etcd*.service "$d"/*etcd*.service.d "$d"/*.wants/*etcd*.service; '
    'grep -lE "^ExecStart=([^ ]*etcd|.*bin/etcd( |$))" "$d"/*.service; done 2>/dev/null; true'
)


def list_units(host: Connection) -> list[str]:
    """Return the services that have ``etcd`` in their name or program. Many of them are not members."""
    output = programs.output_of(host, "sh", "-c", _LIST)
    names = {line.rpartition("/")[2].removesuffix(".d") for line in output.splitlines()}
    valid = (name for name in names if re.fullmatch(r"\w[\w:.\\-]*(@[\w:.\\-]+)?\.service", name))
    return sorted(name for name in valid if not name.startswith("requorum-"))[:_MAX_UNITS]
