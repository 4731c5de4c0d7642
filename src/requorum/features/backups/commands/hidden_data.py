"""Keep backups away from a member whose volume is not mounted, or whose files are hidden by a mount.

Such a member may serve a new, empty cluster with the old IDs. Its backups would displace those of the real data.
"""

from urllib.parse import urlsplit

from requorum.base.errors import Refused
from requorum.deployments.config import MemberConfig
from requorum.etcd import datadir
from requorum.hosts.connection import Connection
from requorum.hosts.system import hidden_data
from requorum.hosts.system.hidden_data import HidingMount, MissingMount
from requorum.operations.hosts import ClusterAccess

_HINT = "run `requorum survey` for the commands that fix the mount; to go on anyway, add `--ignore-check mount`"


def require_visible(access: ClusterAccess, host: Connection, config: MemberConfig) -> None:
    """Raise Refused if a member has either problem, unless the operator ignores the check."""
    if "mount" in access.where.ignored_checks:
        return
    layout = datadir.layout_of(config.data_dir, config.wal_dir)
    directories = [layout.snap_dir, layout.wal_dir]
    missing, hiding = host.call(hidden_data.examine, layout.data_dir, directories, urlsplit(config.endpoint).port or 0)
    if found := (missing[0] if missing else hiding):
        raise refusal(config.name, found)


def refusal(member: str, found: MissingMount | HidingMount, changed: str = "") -> Refused:
    """Return the error for a member's problem."""
    return Refused(f"{member}: {found.description}", code="data-hidden", changed=changed, hint=_HINT)
