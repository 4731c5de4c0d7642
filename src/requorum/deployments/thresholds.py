"""Predict whether a run will fill a disk enough for kubelet to delete images or evict pods.

The defaults come from the Kubernetes documentation pages "Node-pressure Eviction" and "Garbage Collection".
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass

IMAGES, NODE = "imagefs.available", "nodefs.available"
"""kubelet's eviction signals for free disk space.

``IMAGES`` applies to the file system with the container images, and ``NODE`` to the one with kubelet's root directory.
"""
DEFAULT_EVICTION = {NODE: "10%", IMAGES: "15%"}
_DEFAULT_IMAGE_GC_PERCENT = 85
_QUANTITY = re.compile(r"(\d{1,20}(?:\.\d{1,9})?)(?:(%)|([kKMGT])(i?))?")


@dataclass(frozen=True, slots=True, kw_only=True)
class Threshold:
    """A free-space threshold at which kubelet takes action.

    - ``signal``: the eviction signal, which identifies the file system
    - ``free``: the minimum free space, such as "15%" or "5Gi"
    - ``action``: a description of what kubelet does below that minimum
    """

    signal: str
    free: str
    action: str

    def free_bytes(self, size: int) -> float:
        """Return the threshold in bytes for a file system of ``size`` bytes.

        Return 0 if the threshold is invalid or is "100%", which kubelet treats as disabled.
        """
        match = _QUANTITY.fullmatch(self.free)
        if match is None or self.free == "100%":
            return 0
        number, percent, prefix, binary = match.groups()
        power = "KMGT".index(prefix.upper()) + 1 if prefix else 0
        return float(number) * (size / 100 if percent else float((1024 if binary else 1000) ** power))


@dataclass(frozen=True, slots=True, kw_only=True)
class FileSystem:
    """A mounted file system, with its total and free space in bytes."""

    device: str
    mount: str
    size: int
    free: int


def from_settings(flags: Mapping[str, str], config: Mapping[str, object]) -> tuple[Threshold, ...]:
    """Return kubelet's disk thresholds, most severe first.

    Setting any hard eviction threshold disables the default ones, unless ``mergeDefaultEvictionSettings`` is true.
    """
    hard, soft = _signals(flags, config, "Hard"), _signals(flags, config, "Soft")
    if hard is None or config.get("mergeDefaultEvictionSettings"):
        hard = {**DEFAULT_EVICTION, **(hard or {})}
    evictions = [
        Threshold(signal=signal, free=free, action="deletes unused images and evicts pods")
        for signal, free in (*hard.items(), *(soft or {}).items())
        if signal in DEFAULT_EVICTION
    ]
    high = str(flags.get("image-gc-high-threshold", config.get("imageGCHighThresholdPercent")))
    gc_percent = max(int(high), 1) if re.fullmatch("[0-9]{1,3}", high) else _DEFAULT_IMAGE_GC_PERCENT
    return (*evictions, Threshold(signal=IMAGES, free=f"{100 - gc_percent}%", action="deletes unused images"))


def _signals(flags: Mapping[str, str], config: Mapping[str, object], kind: str) -> dict[str, str] | None:
    flag, configured = flags.get(f"eviction-{kind.lower()}"), config.get(f"eviction{kind}")
    if flag is not None:
        return {signal: free for signal, _, free in (part.partition("<") for part in flag.split(","))}
    return {str(signal): str(free) for signal, free in configured.items()} if isinstance(configured, dict) else None


def describe_crossed(
    thresholds: tuple[Threshold, ...], watched: Mapping[str, FileSystem], planned_bytes: Mapping[str, int]
) -> str:
    """Return a warning if the planned writes would leave a disk below one of kubelet's free-space thresholds.

    Only the first such threshold is reported. Return an empty string if enough space would remain. ``watched`` maps
    eviction signals to file systems. ``planned_bytes`` maps devices to the number of bytes to be written.
    """
    for threshold in thresholds:
        disk = watched.get(threshold.signal)
        if disk is None or not disk.size:
            continue
        planned = planned_bytes.get(disk.device, 0)
        remaining = max(disk.free - planned, 0)
        if remaining < threshold.free_bytes(disk.size):
            after = f" after this run writes up to {planned >> 20} MiB" if planned else ""
            return (
                f"{disk.mount} has {remaining >> 20} MiB ({100 * remaining // disk.size}%) free{after}; kubelet "
                f"{threshold.action} when less than {threshold.free} is free"
            )
    return ""
