"""Turn settings into stores."""

import contextlib
import dataclasses
import pkgutil
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.features.backups.stores.base import QUICK_SECONDS, STALL_SECONDS, Store
from requorum.features.backups.stores.directory import DirectoryStore
from requorum.features.backups.stores.signed import SignedStore
from requorum.features.backups.stores.ssh import SshStore
from requorum.hosts.connection import Connections, SshConnection
from requorum.hosts.ssh.address import Address
from requorum.inventory import signers
from requorum.inventory.backups import SCHEMES, STORE_FORMS, StoreSettings, scheme_of

_REMOTE = re.compile(r"(?:([^/:]+)@)?(\w[^/:@]*|\[[\w:][\w:.%]*\]):(/.*)")


@contextlib.contextmanager
def open_stores(
    settings: Sequence[StoreSettings], connections: Connections | None = None, *, quick: bool = False
) -> Iterator[list[Store]]:
    """Yield the stores in order, without any I/O. With ``quick``, a silent server fails within a few seconds."""
    stores = [_open(store, connections, QUICK_SECONDS if quick else STALL_SECONDS) for store in settings]
    try:
        signings = [signers.with_environment(store.signing) for store in settings]
        yield [SignedStore(store, it) if it else store for store, it in zip(stores, signings, strict=True)]
    finally:
        for store in stores:
            if isinstance(store, SshStore):
                store.close()


def _open(settings: StoreSettings, connections: Connections | None, seconds: float) -> Store:
    url = settings.url
    hosts = {name: connections[name] for name in connections.names()} if connections else {}
    if scheme := scheme_of(url):
        store: Store = pkgutil.resolve_name(SCHEMES[scheme].implementation)(settings, seconds)
        return store
    if url.startswith("/"):
        return DirectoryStore(url, Path(url), on_cluster_host=any(host.local for host in hosts.values()))
    if not (remote := _REMOTE.fullmatch(url)):
        raise UsageError(f"invalid store {url!r}", hint=STORE_FORMS)
    user, name, path = remote[1] or "", remote[2].strip("[]"), remote[3]
    host = hosts.get(name)
    if isinstance(host, SshConnection):
        login = dataclasses.replace(host.address, user=user) if user else host
        return SshStore(url, login, path, seconds, on_cluster_host=True)
    if host and not user:
        return DirectoryStore(url, Path(path), on_cluster_host=True)
    return SshStore(url, Address(host=name, user=user), path, seconds, on_cluster_host=host is not None)
