"""Where a survey looks for stored backups. A plan keeps this, so that its run needs no inventory."""

from dataclasses import dataclass

from requorum.inventory.backups import StoreSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreSearch:
    """The stores to search, and the cluster's directory ``name`` in them.

    - ``automatic``: whether the survey chooses backups itself. A restore reads only the one that it names.
    - ``siblings``: the names of the other clusters on the same hosts.
    - ``problem``: why the inventory's stores are unknown.
    - ``rolled_back``: the IDs of the clusters that this machine has rolled back. Wiped disks no longer show that.
    """

    name: str
    stores: tuple[StoreSettings, ...] = ()
    automatic: bool = True
    siblings: tuple[str, ...] = ()
    problem: str = ""
    rolled_back: tuple[int, ...] = ()
