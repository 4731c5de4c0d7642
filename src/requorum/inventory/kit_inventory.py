"""Put an inventory into a recovery kit, and use it on a machine that has none of the files that it named.

Invariant: a kit's hosts are used only if the operator names no others, and no inventory is at hand.
"""

import json
import os
import socket
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from requorum.base.errors import UsageError
from requorum.base.runtime.state import file_key, replace_file, state_directory
from requorum.base.user_input import input_files
from requorum.hosts.system import files
from requorum.inventory import backup_section, entries, kit_file, yaml_tree
from requorum.inventory.backups import BackupSettings, Signing, StoreSettings
from requorum.inventory.inventory import SCHEMA, Host, Inventory, from_tree
from requorum.inventory.kit_file import Kit


def to_document(inventory: Inventory, settings: BackupSettings) -> dict[str, Any]:
    """Return a kit's inventory. Hooks and the heartbeat are left out, because they run this machine's programs."""
    signing = settings.signing and replace(settings.signing, key="")
    document = {
        "schema": SCHEMA,
        "cluster": inventory.cluster,
        "tools": str(inventory.tools or ""),
        "clusters": {name: entries.deployment(spec) for name, spec in inventory.others.items()},
        "hosts": {host.name: _host_entry(host) for host in (*inventory.hosts, *inventory.workers)},
        backup_section.KEY: backup_section.to_entry(replace(settings, heartbeat=(), signing=signing)),
    }
    return {key: value for key, value in document.items() if value}


def _host_entry(host: Host) -> dict[str, Any]:
    entry = {"roles": [*host.roles], **entries.connection(host)}
    if not host.address.workload:
        entry["etcd"] = entries.deployment(host.etcd)
    if host.member:
        entry["member"] = host.member
    return entry


def document_here(kit: Kit, user: str = "", key: str = "") -> dict[str, Any]:
    """Return a kit's inventory without the backup settings, and without the files that this machine lacks.

    ``user`` and ``key`` replace the hosts' ssh login, which was that of another machine.
    """
    document = {name: value for name, value in kit.inventory.items() if name != backup_section.KEY}
    if not os.path.isdir(str(document.get("tools", ""))):
        document.pop("tools", None)
    if isinstance(hosts := document.get("hosts"), dict):
        document["hosts"] = {name: _host_here(kit, entry, user, key) for name, entry in hosts.items()}
    return document


def _host_here(kit: Kit, entry: object, user: str, key: str) -> object:
    if not isinstance(entry, dict):
        return entry
    entry = {**entry}
    for name in ("key", "kubeconfig"):
        if not os.path.exists(os.path.expanduser(str(entry.get(name, "")))):
            entry.pop(name, None)
    if entry.get("local") and kit.machine != socket.gethostname():
        del entry["local"]
        entry["address"] = kit.machine
    if not (entry.get("local") or entry.get("statefulset") or ("container" in entry and "address" not in entry)):
        entry |= {name: value for name, value in (("user", user), ("key", key)) if value}
    return entry


def open_kit(path: Path, user: str = "", key: str = "") -> Inventory:
    """Return the inventory in a kit, for use on the kit's hosts. Raises UsageError."""
    inventory = as_written(path, user, key)
    return replace(inventory, backups=_through_hosts(inventory.backups, inventory.hosts))


def _through_hosts(settings: BackupSettings, hosts: Sequence[Host]) -> BackupSettings:
    """Name each store that is on one of ``hosts`` by that host, whose login may need sudo, a port or a bastion."""

    def renamed(store: StoreSettings) -> StoreSettings:
        login, _, path = store.url.partition(":/")
        address = login.removeprefix("root@").strip("[]") if login.startswith("root@") else ""
        names = [host.name for host in hosts if host.address.uses_ssh and host.address.host == address]
        return replace(store, url=f"{names[0]}:/{path}") if len(names) == 1 else store

    return replace(settings, stores=tuple(map(renamed, settings.stores)))


def as_written(path: Path, user: str = "", key: str = "") -> Inventory:
    """Return the inventory in a kit. Its signing key is the kit itself. Raises UsageError."""
    kit = kit_file.load(path)
    document = document_here(kit, user, key) | {backup_section.KEY: kit.inventory[backup_section.KEY]}
    with input_files.parsing(path):
        inventory = from_tree(yaml_tree.parse_native(json.dumps(document, ensure_ascii=False)), path)
    settings = inventory.backups
    stores = tuple(_with_certificates(kit, store) for store in settings.stores)
    signing = replace(settings.signing or Signing(), key=str(path.absolute()))
    return replace(inventory, backups=_signed_by(replace(settings, stores=stores), signing))


def _with_certificates(kit: Kit, store: StoreSettings) -> StoreSettings:
    """Write a store's CA certificates to the state directory. They are public, and a run's plan needs their path."""
    text = kit.certificates.get(os.path.basename(store.ca_file))
    if text is None:
        return store
    path = state_directory().absolute() / "certificates" / f"{file_key(text)}.pem"
    try:
        if not path.exists():
            files.make_dir(path.parent)
            replace_file(path, text.encode())
    except OSError as err:
        hint = "set REQUORUM_STATE_DIR to a writable directory"
        raise UsageError(f"cannot write the CA of {store.url} to {path}: {err.strerror}", hint=hint) from err
    return replace(store, ca_file=str(path))


def is_kit_of(path: Path, inventory: Inventory) -> bool:
    """Return whether an inventory's backups have the kit's name, and are encrypted to its key."""
    kit, settings = kit_file.load(path), inventory.backups
    return inventory.backup_name == kit.name and not {*kit.recipients}.isdisjoint(settings.recipients)


def with_kit(inventory: Inventory, path: Path) -> Inventory:
    """Return a main cluster's inventory with the backup settings that reach a kit's backups.

    The kit's own inventory keeps its settings, because they are newer: a signer may have been removed since.
    """
    ours, kits = inventory.backups, _through_hosts(as_written(path).backups, inventory.hosts)
    assert kits.signing is not None
    if is_kit_of(path, inventory) and ours.stores and ours.signing and not ours.problem:
        if os.path.exists(ours.signing.key):
            return inventory
        return replace(inventory, backups=_signed_by(ours, replace(ours.signing, key=kits.signing.key)))
    settings, signers = kits, kits.signing.signers
    if inventory.backup_name == kits.name:  # its other stores may have later backups
        known = {store.url for store in kits.stores}
        stores = (*kits.stores, *(store for store in ours.stores if store.url not in known))
        recipients = tuple(dict.fromkeys((*kits.recipients, *ours.recipients)))
        settings = replace(kits, stores=stores, recipients=recipients)
        signers = tuple(dict.fromkeys((*signers, *(ours.signing.signers if ours.signing else ()))))
    notes = tuple(note for note in inventory.notes if note not in backup_section.notes(ours))
    return replace(inventory, backups=_signed_by(settings, replace(kits.signing, signers=signers)), notes=notes)


def _signed_by(settings: BackupSettings, signing: Signing) -> BackupSettings:
    stores = tuple(replace(store, signing=signing) for store in settings.stores)
    return replace(settings, stores=stores, signing=signing)
