"""Find or make a cluster's keys, and write its recovery kit.

Invariants:
- No key file or kit is ever replaced.
- A private age key is written only to the kit.
"""

import contextlib
import datetime
import errno
import glob
import os
import socket
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.messages.hint import Hint
from requorum.base.messages.phrases import join_names
from requorum.base.messages.reasons import Reason
from requorum.base.runtime.state import file_key, state_directory
from requorum.base.shell import shellwords
from requorum.features.backups.commands.setup import settings as setup_settings
from requorum.features.backups.commands.setup.options import SetupOptions
from requorum.features.backups.stores import aws_config, signatures, signed
from requorum.hosts.system import files
from requorum.inventory import kit_file, kit_inventory, signers
from requorum.inventory.backups import BackupSettings, Signing, StoreSettings
from requorum.inventory.inventory import Inventory
from requorum.inventory.kit_file import Kit
from requorum.operations.hosts import HostSelection
from requorum.survey.datafiles.failures import CannotUnpack
from requorum.survey.datafiles.unpacking import identities

_NO_LINKS = (errno.EPERM, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS)
"""The errors of a file system without hard links, such as that of most USB sticks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KitChoice:
    """Which kit a set-up uses.

    - ``existing``: a kit that is already there. ``path`` is the same, or a new kit, or None if there is no kit.
    - ``identities``: the private keys for a new kit.
    """

    existing: Path | None = None
    path: Path | None = None
    identities: tuple[str, ...] = field(default=(), repr=False)

    @property
    def is_new(self) -> bool:
        """Whether a kit is to be written."""
        return self.path != self.existing


def kit_path(name: str, options: SetupOptions) -> Path:
    """Return where the kit is written. Inventories are often under version control, so it is not put beside one."""
    return (options.save_kit or state_directory() / "kits" / f"{name}.kit").absolute()


def needs_new_kit(at: HostSelection, settings: BackupSettings, options: SetupOptions) -> bool:
    """Return whether a set-up writes a kit. After the first one has gone offline, that takes a request."""
    if os.path.lexists(kit_path(settings.name, options)):
        return False
    if options.save_kit:
        return True
    return not at.kit and (not settings.recipients or bool(at.identities))


def require_kit_directory(options: SetupOptions) -> None:
    """Raise UsageError if ``--save-kit`` names a file in a directory that does not exist."""
    if options.save_kit and not (parent := options.save_kit.absolute().parent).is_dir():
        raise UsageError(f"cannot write the kit: {parent} is not a directory", hint="correct `--save-kit`")


def choose_kit(at: HostSelection, inventory: Inventory, settings: BackupSettings, options: SetupOptions) -> KitChoice:
    """Return the kit to use or to write. Nothing is written. Raises UsageError."""
    import pyrage

    path = kit_path(settings.name, options)
    if needs_new_kit(at, settings, options):
        require_kit_directory(options)
        keys = _age_keys(at.identities)
        matching = [key for key, public in keys.items() if public in settings.recipients]
        if at.identities and settings.recipients and not (matching or options.save_kit):
            return KitChoice()  # such as an ssh key, which a kit does not hold
        new_keys = tuple(keys) if matching else (*keys, str(pyrage.x25519.Identity.generate()))
        return KitChoice(existing=at.kit, path=path, identities=new_keys)
    if at.kit and not options.save_kit:
        return KitChoice(existing=at.kit, path=at.kit)
    if not os.path.lexists(path):
        return KitChoice()
    if not (kit_file.is_kit(path) and _belongs_to(kit_file.load(path), inventory, settings)):
        raise UsageError(
            f"{path} already exists, and is not this cluster's recovery kit",
            hint="give this cluster another name with `--name NAME`, or its kit another path with `--save-kit FILE`",
        )
    return KitChoice(existing=path, path=path)


def _age_keys(paths: Sequence[Path]) -> dict[str, str]:
    """Return the public key of each of age's own private keys in some identity files or kits."""
    import pyrage

    try:
        keys = [key for path in paths for key in identities.load(path).library]
    except CannotUnpack as err:
        raise UsageError(err.problem, hint=err.advice) from None
    return {str(key): str(key.to_public()) for key in keys if isinstance(key, pyrage.x25519.Identity)}


def _belongs_to(kit: Kit, inventory: Inventory, settings: BackupSettings) -> bool:
    """An interrupted set-up leaves a kit whose key the inventory does not list yet."""
    if not {*kit.recipients}.isdisjoint(settings.recipients):
        return kit.name == settings.name
    hosts = kit_inventory.to_document(inventory, settings)["hosts"]
    return kit.name == settings.name and kit.inventory.get("hosts") == hosts


def with_keys(settings: BackupSettings, choice: KitChoice) -> BackupSettings:
    """Return the settings with the kit's recipient and a signing key, which is written if needed. Raises UsageError."""
    import pyrage

    kit = kit_file.load(choice.existing) if choice.existing else None
    public = [str(pyrage.x25519.Identity.from_str(key).to_public()) for key in choice.identities]
    public = public or [*(kit.recipients if kit else ())]
    if {*public}.isdisjoint(settings.recipients):
        settings = replace(settings, recipients=(*settings.recipients, *public[-1:]))
    return replace(settings, signing=_signing(settings, kit))


def _signing(settings: BackupSettings, kit: Kit | None) -> Signing:
    current = signers.with_environment(settings.signing)
    if current and (kit is None or (os.path.isfile(current.key) and not kit_file.is_kit(Path(current.key)))):
        try:
            signed.load_key(current)
        except UsageError as err:
            err.hint = Hint(
                "add `--kit FILE` to copy the kit's signing key to this machine. A kit rejects the backups of a new "
                "signer, so only if you have no kit, ",
                err.advice,
            )
            raise
        return settings.signing or current
    path = _save_signing_key(settings.name, kit.signing_key.encode() if kit else None)
    signing = Signing(signers=current.signers if current else (signatures.SigningKey(path).public,), key=str(path))
    signed.load_key(signing)  # a kit's key may have been removed from the signers on purpose
    return signing


def _save_signing_key(name: str, content: bytes | None) -> Path:
    """Return a file with the key ``content``, or with any key if that is None."""
    path = state_directory().absolute() / "signing" / f"{name}.key"
    with _writing(path):
        if content and path.exists() and path.read_bytes() != content:
            path = path.with_name(f"{name}-{file_key(content.decode())[:8]}.key")
        files.make_dir(path.parent)
        _create(path, content or signatures.new_key())
    return path


def write_kit(choice: KitChoice, inventory: Inventory, settings: BackupSettings, passphrase: str) -> None:
    """Write a new kit, and read it back. Raises UsageError."""
    signing = signers.with_environment(settings.signing)
    assert choice.path is not None
    assert signing is not None
    certificates, portable = _portable(inventory, replace(settings, signing=signing))
    kit = Kit(
        created=datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
        machine=socket.gethostname(),
        inventory=kit_inventory.to_document(inventory, portable),
        certificates=certificates,
        identities=choice.identities,
        signing_key="\n".join([*signed.load_key(signing).text.splitlines(), ""]),
    )
    with _writing(choice.path):
        files.make_dir(choice.path.parent)
        if not _create(choice.path, kit_file.to_bytes(kit, choice.path.name, passphrase)):
            raise UsageError(f"another command has just written {choice.path}", hint="repeat the command")
    kit_file.require_intact(choice.path, kit, passphrase)


def _portable(inventory: Inventory, settings: BackupSettings) -> tuple[dict[str, str], BackupSettings]:
    """Return the stores' CA certificates by name, and settings that need no file or host entry of this machine."""
    certificates, stores = {}, []
    for number, configured in enumerate(settings.stores, 1):
        store = replace(setup_settings.with_server(configured), profile="", url=_with_address(configured, inventory))
        if store.ca_file:
            certificates[f"ca-{number}.pem"] = aws_config.read_certificates(store.ca_file) + "\n"
            store = replace(store, ca_file=f"ca-{number}.pem")
        stores.append(store)
    return certificates, replace(settings, stores=tuple(stores))


def _with_address(store: StoreSettings, inventory: Inventory) -> str:
    """Replace the inventory's name for an ssh store's host, because new hosts can have the same names."""
    login, _, path = store.url.partition(":")
    user, _, name = login.rpartition("@")
    for host in inventory.hosts:
        if path and host.name == name and not host.address.local:
            address = f"[{host.address.host}]" if ":" in host.address.host else host.address.host
            return f"{user or 'root'}@{address}:{path}"  # a host's own connection writes as root
    return store.url


def kit_problems(path: Path, inventory: Inventory, options: Sequence[str] = ()) -> Iterator[Reason]:
    """Yield a warning if a kit lacks something that a restore needs, or if others can read it.

    ``options`` are added to the command that writes a new kit.
    """
    kit, settings = kit_file.load(path), inventory.backups
    kits = kit_inventory.as_written(path).backups
    current = _portable(inventory, settings)[1]
    differences = {
        "hosts": _places(kit.inventory["hosts"]) != _places(kit_inventory.to_document(inventory, current)["hosts"]),
        "stores": {(it.url, it.endpoint) for it in kits.stores} != {(it.url, it.endpoint) for it in current.stores},
        "signers": _signers(kits) != _signers(settings),
    }
    if names := [name for name, differs in differences.items() if differs]:
        yield outdated(str(path), names, options)
    if path.is_file() and path.stat().st_mode & 0o077:
        text = f"other users can read the kit; run `{shellwords.join(['chmod', '600', str(path)])}`"
        yield Reason(code="kit-readable", subject=str(path), text=text)


def outdated(kit: str, settings: Sequence[str], options: Sequence[str]) -> Reason:
    """Return the warning that a kit has other ``settings`` than the inventory."""
    command = shellwords.requorum("backup", "setup", "--kit", kit, "--save-kit", "FILE", *options)
    text = f"the kit has other {join_names(settings)} than the inventory; run `{command}` to write a new kit"
    return Reason(code="kit-outdated", subject=kit, text=f"{text} with the same key")


def _places(hosts: dict[str, dict[str, object]]) -> dict[str, object]:
    """Return where each host is. The login and the files of this machine may differ without harm."""
    return {name: (entry.get("address"), entry.get("port"), entry.get("etcd")) for name, entry in hosts.items()}


def _signers(settings: BackupSettings) -> set[str]:
    signing = signers.with_environment(settings.signing)
    return {*signing.signers} if signing else set()


def _create(path: Path, content: bytes) -> bool:
    """Create a private file, unless it exists. Return whether it was created."""
    for part in path.parent.glob(f".*{glob.escape(path.name)}.*.part"):  # an interrupted command's copy of a key
        part.unlink()
    try:
        return files.create_exclusively(path, content)
    except OSError as err:
        if err.errno not in _NO_LINKS:
            raise
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    return True


@contextlib.contextmanager
def _writing(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as err:
        raise UsageError(f"cannot write {path}: {err.strerror}", hint="fix that, and repeat the command") from err
