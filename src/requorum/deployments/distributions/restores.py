"""The table of each distribution's backup format and restore steps."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from requorum.deployments.distributions import k0s, openshift, rancher, talos
from requorum.deployments.distributions.model import Inputs, Output, RestoreStep


@dataclass(frozen=True, slots=True)
class Restore:
    """How one distribution restores a snapshot.

    - ``package``: creates the target from a snapshot, and returns the file that holds the snapshot
    - ``unzips``: whether the distribution treats every file named ``*.zip`` as an archive
    """

    package: Callable[[Path, Path, Inputs], Path]
    steps: Callable[[Output], tuple[RestoreStep, ...]]
    unzips: bool = False


def _plain(snapshot: Path, target: Path, _: Inputs) -> Path:
    return snapshot.rename(target)


RESTORES = {
    "k3s": Restore(_plain, partial(rancher.steps, "k3s", "k3s"), unzips=True),
    "rke2": Restore(_plain, partial(rancher.steps, "rke2", "rke2-server"), unzips=True),
    "k0s": Restore(k0s.package, k0s.steps),
    "talos": Restore(_plain, talos.steps),
    "openshift": Restore(openshift.package, openshift.steps),
}
