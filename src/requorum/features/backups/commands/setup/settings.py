"""Decide a cluster's backup settings, and add them to its inventory.

Invariant: nothing is taken out of an inventory, and no retention policy is added where there are backups to lose.
"""

import contextlib
import os
import re
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import RequorumError, UsageError
from requorum.base.user_input import input_files
from requorum.features.backups.commands.setup.options import SetupOptions
from requorum.features.backups.commands.targets import require_valid_settings
from requorum.features.backups.stores import aws_config
from requorum.hosts.system import files
from requorum.inventory import backup_section, editing, find, kit_inventory
from requorum.inventory.backups import ArchiveSettings, BackupSettings, Retention, StoreSettings, scheme_of
from requorum.inventory.fields import Field
from requorum.inventory.inventory import Inventory
from requorum.operations import recovery_stores
from requorum.operations.hosts import HostSelection

EVERY = 6 * 3600.0
KEEP = Retention(last=8, daily=7, weekly=4)
ARCHIVE = ArchiveSettings(every=60.0)


def wanted(inventory: Inventory, kit: Path | None, options: SetupOptions) -> BackupSettings:
    """Return the inventory's settings with what ``kit`` and the options add, but no new key. Raises UsageError."""
    require_valid_settings(inventory.backups)
    settings = _with_kit(inventory, kit) if kit else inventory.backups
    name = options.name or settings.name or inventory.backup_name
    if settings.stores and name != (settings.name or inventory.backup_name):
        raise UsageError(
            f"the backups are already named {settings.name or inventory.backup_name}, and a new name would hide them",
            hint="omit `--name`",
        )
    known = {store.url for store in settings.stores}
    added = [with_server(store) for store in recovery_stores.named((), options.stores) if store.url not in known]
    if not (settings.stores or added):
        raise UsageError(
            "no store was specified", hint="add `--store URL` with a directory, HOST:/PATH or s3://BUCKET/PREFIX"
        )
    is_new = not (settings.stores or settings.every or settings.recipients or _mentions_keep(inventory))
    settings = replace(
        settings,
        name=name,
        stores=(*settings.stores, *added),
        every=options.every or settings.every or EVERY,
        keep=settings.keep or (KEEP if is_new else None),
        include_secrets=settings.include_secrets or options.include_secrets,
        archive=settings.archive or (ARCHIVE if options.archive else None),
    )
    _require_accepted(settings)
    return settings


def _mentions_keep(inventory: Inventory) -> bool:
    """Return whether the settings may say ``keep: all``, which reads the same as no policy."""
    path = file_of(inventory)[0]
    return path.exists() and bool(re.search(rb"keep\W+all\b", input_files.read(path).replace(b"\0", b"")))


def _with_kit(inventory: Inventory, kit: Path) -> BackupSettings:
    ours, merged = inventory.backups, kit_inventory.with_kit(inventory, kit).backups
    if ours.stores and inventory.backup_name != (merged.name or inventory.backup_name):
        raise UsageError(
            f"{inventory.path} already has backups named {inventory.backup_name}, but the kit is for {merged.name}",
            hint="use that cluster's own kit, or another inventory",
        )
    if ours.signing and merged.signing and os.path.isfile(ours.signing.key):
        signers = tuple(dict.fromkeys((*ours.signing.signers, *merged.signing.signers)))
        merged = replace(merged, signing=replace(ours.signing, signers=signers))
    own_urls = {store.url for store in ours.stores}
    return replace(
        merged,
        stores=(*ours.stores, *(store for store in merged.stores if store.url not in own_urls)),
        every=ours.every or merged.every,
        at=ours.at if ours.every else merged.at,
        keep=ours.keep if ours.stores else ours.keep or merged.keep,
        include_secrets=ours.include_secrets or merged.include_secrets,
        archive=ours.archive or merged.archive,
        heartbeat=ours.heartbeat,
    )


def _require_accepted(settings: BackupSettings) -> None:
    """Raise UsageError if an inventory would reject the name or the period."""
    entry = backup_section.to_entry(BackupSettings(name=settings.name, every=settings.every, at=settings.at))
    for error in backup_section.parse(Field(entry, (backup_section.KEY,)), Path())[1]:
        raise UsageError(str(error), hint=error.hint)


def with_server(store: StoreSettings) -> StoreSettings:
    """Spell out the S3 server that this machine's AWS settings select. Another machine would otherwise ask AWS."""
    if scheme_of(store.url) != "s3":
        return store
    config = aws_config.load(store)
    ca_file = config.ca_file and str(Path(config.ca_file).absolute())
    return replace(aws_config.with_endpoint(store, config), region=config.region, ca_file=ca_file)


def file_of(inventory: Inventory) -> tuple[Path, str]:
    """Return the file that holds an inventory's backup settings, and the name of their section."""
    if find.parse_if_native(inventory.path):
        return inventory.path, backup_section.KEY
    named = Path(inventory.after_recovery.origin.path)  # Ansible reads the group_vars next to a symbolic link
    return editing.ansible_file(named), backup_section.ANSIBLE_VARIABLE


def write(at: HostSelection, inventory: Inventory, settings: BackupSettings) -> tuple[str, ...]:
    """Add the settings that the inventory lacks, and return their names. Raises UsageError, with the file unchanged."""
    missing = _missing(inventory.backups, settings)
    if not missing:
        return ()
    if not inventory.backups.stores:  # the name may be a default that holds only without stores
        missing = {"name": settings.name} | missing
    path, section = file_of(inventory)
    path = path.resolve()
    old = input_files.read(path) if path.exists() else None
    problem = "its form is not one that requorum can edit"
    try:
        _replace(path, editing.add(old or b"", section, missing))
    except editing.CannotEdit:
        pass
    except OSError as err:
        problem = err.strerror or str(err)
    else:
        if _has_only(at, inventory, settings):
            return tuple(missing)
        problem = "the edited inventory did not yield the intended settings"
        if old is None:
            path.unlink()
        else:
            _replace(path, old)
    lines = ", ".join(f"`{line}`" for line in editing.as_lines(missing))
    raise UsageError(
        f"cannot add the backup settings to {path}: {problem}",
        hint=f"add {lines} to `{section}` in the inventory, and repeat the command",
    )


def _missing(current: BackupSettings, settings: BackupSettings) -> dict[str, object]:
    """Return the values that differ, and the entries that each list lacks."""
    have, missing = backup_section.to_entry(current), dict[str, object]()
    for key, value in backup_section.to_entry(settings).items():
        old = have.get(key)
        if isinstance(value, list) and isinstance(old, list):
            if added := [item for item in value if item not in old]:
                missing[key] = added
        elif value != old:
            missing[key] = value
    return missing


def _has_only(at: HostSelection, before: Inventory, settings: BackupSettings) -> bool:
    """Return whether the inventory now has the settings, and the same hosts as before."""
    with contextlib.suppress(RequorumError):
        after = at.inventory()
        return after.hosts == before.hosts and not (after.backups.problem or _missing(after.backups, settings))
    return False


def _replace(path: Path, content: bytes) -> None:
    if path.exists():
        files.write_with_metadata(path, content, path)
    else:
        files.make_dir(path.parent, 0o755)
        files.write_durably(path, content, 0o644)
