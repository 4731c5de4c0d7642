"""Limit the owners and modes that a backup can give to certificates, keys and their directories.

Whoever can change such a file or directory chooses whom the cluster trusts. So the host decides which accounts are
acceptable, and the backup only chooses among them.
"""

import stat
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from requorum.base.messages.long_lists import abridged
from requorum.base.messages.reasons import Reason
from requorum.hosts.system.ownership import Owner
from requorum.survey.evidence.key_files import HostKeys, KeyFile

_USERS = ("root", "etcd", "kube")
_GROUPS = (*_USERS, "kube-cert", "ssl-cert")
"""The accounts that kubeadm, Kubespray and Debian's packages give keys to."""


def account(user: str) -> Owner:
    """Return a user, given by name or number, with the group of the same name or number."""
    if user.isdecimal():
        return Owner(uid=int(user), gid=int(user), mode=0)
    return Owner(user=user, group=user, mode=0)


def restrict(saved: Owner, trusted: Sequence[Owner]) -> Owner | None:
    """Return the owner and mode to set, or None if ``saved`` is unacceptable.

    ``trusted`` has the host's accounts that already control etcd or the path.
    """
    if saved.mode & stat.S_IWOTH:
        return None
    # A host uses the number if it lacks the name, so an acceptable name must not vouch for the number, or vice versa.
    owner = Owner(
        user=saved.user if saved.user in (*_USERS, *(it.user for it in trusted)) else "",
        uid=saved.uid if saved.uid in (0, *(it.uid for it in trusted)) else -1,
        group=saved.group if saved.group in (*_GROUPS, *(it.group for it in trusted)) else "",
        gid=saved.gid if saved.gid in (0, *(it.gid for it in trusted)) else -1,
        mode=saved.mode & ~stat.S_IWGRP,
    )
    if not owner.user and owner.uid < 0:
        return None
    if owner.group or owner.gid >= 0:
        return owner
    group_access, other_access = (owner.mode & stat.S_IRWXG) >> 3, owner.mode & stat.S_IRWXO
    if group_access & ~other_access:
        return None
    return replace(owner, group=saved.group, gid=saved.gid)  # the group gets nothing that others lack


def warnings(host: HostKeys, files: Iterable[KeyFile], refused: Mapping[str, Owner]) -> Iterator[Reason]:
    """Warn of the recorded owners that were ``refused``, and of the secrets among ``files`` that all users may read."""
    if refused:
        listed = abridged([f"{path} ({_describe(owner)})" for path, owner in refused.items()])
        text = (
            f"{host.host}: the backup's owner or mode is not used for {listed}, because it gives access to other "
            "accounts; if one of them needs that access, grant it after the run"
        )
        yield Reason(code="key-access-restricted", subject=host.host, text=text)
    # The mode is kept: a container or a unit with DynamicUser= may have no other way to read its key, and whoever
    # forged a key knows it already.
    secrets = {facts.sha256 for facts in host.saved.values() if facts.secret}
    if readable := [file.path for file in files if file.sha256 in secrets and file.owner.mode & stat.S_IROTH]:
        text = (
            f"{host.host}: the backup's mode lets every user who can enter their directory read the keys in "
            f"{abridged(readable)}; unless a program depends on that, remove the permission after the run"
        )
        yield Reason(code="key-world-readable", subject=host.host, text=text)


def _describe(owner: Owner) -> str:
    """Return ``USER:GROUP MODE``."""
    return f"{owner.user or owner.uid}:{owner.group or owner.gid} {owner.mode:04o}"
