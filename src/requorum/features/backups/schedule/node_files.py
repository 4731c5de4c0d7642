"""Build the inventory with which a node backs up its own member, without ssh access to the other nodes."""

from dataclasses import replace

from requorum.base.serialization import yaml_writer
from requorum.features.backups.schedule.units import Paths
from requorum.features.backups.stores import aws_config, signed
from requorum.inventory import backup_section, entries, signers
from requorum.inventory.backups import BackupSettings, StoreSettings, scheme_of
from requorum.inventory.inventory import BACKUPS_ONLY, SCHEMA, Host, Inventory

SIGNING_KEY = "signing.key"
_HEADER = "# Written by `requorum backup schedule`. Never recover or restore with it: it lists only this host.\n"


def inventory_text(inventory: Inventory, node: Host) -> str:
    """Return a node's inventory. The cluster's name is spelled out, so that it is the same on every machine."""
    data = {
        "schema": SCHEMA,
        BACKUPS_ONLY: True,
        "cluster": inventory.backup_name,
        "tools": str(inventory.tools) if inventory.tools and not node.etcd.supervised else None,
        "clusters": {name: entries.deployment(spec) for name, spec in inventory.others.items()},
        "hosts": {node.name: {"roles": [*node.roles], "local": True, "etcd": entries.deployment(node.etcd)}},
        backup_section.KEY: backup_section.to_entry(inventory.backups),
    }
    return _HEADER + yaml_writer.config({key: value for key, value in data.items() if value})


def build(inventory: Inventory, node: Host, paths: Paths) -> dict[str, str]:
    """Return the text of a node's inventory and the files that it names. Raises RequorumError if one is unreadable."""
    texts, backups = portable_stores(inventory, node, str(paths.settings))
    return texts | {paths.inventory.name: inventory_text(replace(inventory, backups=backups), node)}


def portable_stores(inventory: Inventory, node: Host | None, directory: str) -> tuple[dict[str, str], BackupSettings]:
    """Return the CA files and the signing key by name, and the settings for a machine with them in ``directory``."""
    texts, stores = {}, []
    for number, configured in enumerate(inventory.backups.stores, 1):
        store = _as_seen_from(node, configured, inventory)
        if store.ca_file:
            texts[f"ca-{number}.pem"] = aws_config.read_certificates(store.ca_file) + "\n"
            store = replace(store, ca_file=f"{directory}/ca-{number}.pem")
        stores.append(store)
    if signing := signers.with_environment(inventory.backups.signing):
        texts[SIGNING_KEY] = signed.load_key(signing).text
        signing = replace(signing, key=f"{directory}/{SIGNING_KEY}")
    return texts, replace(inventory.backups, stores=tuple(dict.fromkeys(stores)), signing=signing)


def _as_seen_from(node: Host | None, store: StoreSettings, inventory: Inventory) -> StoreSettings:
    """Fill in what only this machine knows. Without its endpoint, a node would send the backup to AWS."""
    if scheme_of(store.url) == "s3":
        config = aws_config.load(store)
        return replace(aws_config.with_endpoint(store, config), region=config.region, ca_file=config.ca_file)
    login, _, path = store.url.partition(":")
    user, _, name = login.rpartition("@")
    for host in inventory.hosts:
        if path and host.name == name and host != node and not host.address.local:
            address = f"[{host.address.host}]" if ":" in host.address.host else host.address.host
            return replace(store, url=f"{user or 'root'}@{address}:{path}")
    return store
