"""How full a disk may get before kubelet deletes images or evicts pods, and whether a run takes it there. Pure.

The defaults are those of Kubernetes' pages "Node-pressure Eviction" and "Garbage Collection".
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass

IMAGES, NODE = "imagefs.available", "nodefs.available"
"""kubelet's signals for the file system of the runtime's images, and for that of its own folder."""
DEFAULT_EVICTION = {NODE: "10%", IMAGES: "15%"}
_COLLECTS_AT = 85
_QUANTITY = re.compile(r"(\d{1,20}(?:\.\d{1,9})?)(?:(%)|([kKMGT])(i?))?")


@dataclass(frozen=True, slots=True, kw_only=True)
class Threshold:
    """With less than ``free`` left ("15%", "5Gi") on the file system of a ``signal``, kubelet ``does`` something."""

    signal: str
    free: str
    does: str

    def free_bytes(self, size: int) -> float:
        """The same in bytes, on a file system of ``size`` bytes; 0 where it is switched off (100%), or not understood."""
        match = _QUANTITY.fullmatch(self.free)
        if match is None or self.free == "100%":
            return 0
        number, percent, prefix, binary = match.groups()
        power = "KMGT".index(prefix.upper()) + 1 if prefix else 0
        return float(number) * (size / 100 if percent else float((1024 if binary else 1000) ** power))


@dataclass(frozen=True, slots=True, kw_only=True)
class FileSystem:
    """``size`` and ``free`` are in bytes."""

    device: str
    mount: str
    size: int
    free: int


def of(flags: Mapping[str, str], config: Mapping[str, object]) -> tuple[Threshold, ...]:
    """The thresholds of a kubelet, the worst first. One hard threshold that is set switches the other defaults off."""
    hard, soft = _signals(flags, config, "Hard"), _signals(flags, config, "Soft")
    if hard is None or config.get("mergeDefaultEvictionSettings"):
        hard = {**DEFAULT_EVICTION, **(hard or {})}
    found = [
        Threshold(signal=signal, free=free, does="deletes unused images and evicts pods")
        for signal, free in (*hard.items(), *(soft or {}).items())
        if signal in DEFAULT_EVICTION
    ]
    high = str(flags.get("image-gc-high-threshold", config.get("imageGCHighThresholdPercent")))
    used = max(int(high), 1) if re.fullmatch("[0-9]{1,3}", high) else _COLLECTS_AT
    return (*found, Threshold(signal=IMAGES, free=f"{100 - used}%", does="deletes unused images"))


def _signals(flags: Mapping[str, str], config: Mapping[str, object], kind: str) -> dict[str, str] | None:
    flag, written = flags.get(f"eviction-{kind.lower()}"), config.get(f"eviction{kind}")
    if flag is not None:
        return {signal: free for signal, _, free in (part.partition("<") for part in flag.split(","))}
    return {str(signal): str(free) for signal, free in written.items()} if isinstance(written, dict) else None


def crossed(thresholds: tuple[Threshold, ...], watched: Mapping[str, FileSystem], written: Mapping[str, int]) -> str:
    """What kubelet does about the first threshold that is crossed once a run has ``written`` so many bytes, by device; empty
    where none is. ``watched`` are the file systems by their signal."""
    for threshold in thresholds:
        disk = watched.get(threshold.signal)
        if disk is None or not disk.size:
            continue
        more = written.get(disk.device, 0)
        left = max(disk.free - more, 0)
        if left < threshold.free_bytes(disk.size):
            after = f" after the {more >> 20} MiB that this run may write" if more else ""
            return (
                f"{disk.mount} has {left >> 20} MiB ({100 * left // disk.size}%) free{after}, and below {threshold.free} "
                f"kubelet {threshold.does}"
            )
    return ""
