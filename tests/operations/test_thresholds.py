"""The free space thresholds at which kubelet deletes images or evicts pods."""

import pytest

from requorum.deployments import kubelet
from requorum.deployments.kubelet import IMAGES, NODE, FileSystem

GIB = 1 << 30
EVICTS = "kubelet deletes unused images and evicts pods when less than {} is free"
COLLECTS = "kubelet deletes unused images when less than {} is free"


@pytest.mark.parametrize(
    ("flags", "config", "free", "written", "ending"),
    [
        ({}, {}, 20, 4, ""),
        ({}, {}, 20, 6, EVICTS.format("15%")),
        ({}, {}, 9, 0, EVICTS.format("10%")),
        ({}, {"evictionHard": {"memory.available": "1Gi"}}, 9, 0, COLLECTS.format("15%")),
        ({}, {"evictionHard": {}, "mergeDefaultEvictionSettings": True}, 9, 0, EVICTS.format("10%")),
        ({}, {"evictionHard": {NODE: "0%", IMAGES: "100%"}, "imageGCHighThresholdPercent": 100}, 1, 0, ""),
        ({}, {"evictionSoft": {NODE: "30Gi"}}, 31, 2, EVICTS.format("30Gi")),
        ({"eviction-hard": f"{NODE}<40%"}, {"evictionHard": {NODE: "1%"}}, 39, 0, EVICTS.format("40%")),
        ({"image-gc-high-threshold": "50"}, {"imageGCHighThresholdPercent": 99}, 49, 0, COLLECTS.format("50%")),
        ({}, {"evictionHard": {NODE: ["x"]}, "evictionSoft": 3, "imageGCHighThresholdPercent": "y"}, 50, 0, ""),
    ],
)
def test_crossed_threshold_is_described(
    flags: dict[str, str], config: dict[str, object], free: int, written: int, ending: str
) -> None:
    """The disk has 100 GiB. Writes to another disk do not count."""
    disk = FileSystem(device="sda", mount="/", size=100 * GIB, free=free * GIB)
    description = kubelet.describe_crossed(
        kubelet.thresholds_of(flags, config), {NODE: disk, IMAGES: disk}, {"sda": written * GIB, "sdb": 99 * GIB}
    )
    assert description.partition("; ")[2] == ending
    assert bool(description) == bool(ending)
