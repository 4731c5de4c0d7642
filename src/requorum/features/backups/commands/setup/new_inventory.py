"""Give a set-up the inventory file that its settings and its timer need."""

from dataclasses import replace
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.serialization import yaml_writer
from requorum.base.shell.shellwords import quote
from requorum.hosts.system import files
from requorum.inventory import kit_file, kit_inventory, owners
from requorum.inventory.inventory import Inventory
from requorum.inventory.workloads import WorkloadSelection
from requorum.operations.hosts import HostSelection


def from_kit(at: HostSelection, path: Path) -> None:
    """Write an inventory with the hosts of ``at.kit``. Raises UsageError."""
    assert at.kit is not None
    at.inventory()  # reject an invalid kit first
    text = yaml_writer.config(kit_inventory.document_here(kit_file.load(at.kit), at.user, at.key))
    try:
        files.create_exclusively(path.absolute(), text.encode())
    except OSError as err:
        raise UsageError(f"cannot write {path}: {err.strerror}", hint="run the command in another directory") from err
    at.tell(f"wrote {path} with the kit's hosts")


def select(at: HostSelection, path: Path) -> HostSelection:
    """Return the selection with an inventory file in place of its hosts."""
    return replace(at, inventory_path=path, typed=True, hosts="", workload=WorkloadSelection())


def require_same_hosts(at: HostSelection, path: Path) -> None:
    """Raise UsageError unless an inventory has exactly the hosts that ``at`` names, as after an earlier set-up."""
    owners.require_trusted(path)
    plain = replace(at, kit=None)
    if _addresses(plain.inventory()) != _addresses(select(plain, path).inventory()):
        raise UsageError(
            f"./{path} already exists, and lists other hosts",
            hint=f"for these hosts, move that file aside or use another directory; for its hosts, use `-i {quote(str(path))}`",
        )


def _addresses(inventory: Inventory) -> set[tuple[str, str]]:
    return {host.address.place for host in inventory.hosts}
