"""Decide whether a page that reverted to an earlier version is hidden, because no input contradicts it."""

import re

from requorum.features.salvage.model import SalvageResult
from tests.damage import rawdisk
from tests.features.salvage.campaign import contents
from tests.features.salvage.campaign.scenes import SECTOR, Scene
from tests.features.salvage.campaign.stores import Store


class HiddenPages:
    """The reverted pages of a scene's db. ``truth`` has the original's buckets, and ``entries`` the WAL's entries."""

    def __init__(
        self,
        store: Store,
        scene: Scene,
        truth: dict[str, contents.Records],
        report: SalvageResult,
        entries: dict[int, bytes],
    ) -> None:
        self.scene, self.truth, self.report, self.index = scene, truth, report, contents.index(truth)
        self.db, self.raw = rawdisk.open_db(scene.original), scene.db.read_bytes()
        self.roles, self.pages = contents.layout(self.db), set()
        old = store.earlier[scene.original].read_bytes() if scene.original in store.earlier else b""
        self.has_wal = any(index >= self.index for index in entries)
        for page in () if self.has_wal else self.roles["any page"]:
            spans = (slice(page * self.db.size, page * self.db.size + size) for size in (SECTOR, self.db.size))
            if any(self.db.raw[span] != self.raw[span] == old[span] and any(old[span]) for span in spans):
                self.pages.add(page)
        if self.db.root in self.pages and not report.rolled_back and self._has_later_root():
            self.pages.clear()

    def cut_off_end(self, last: bytes) -> bool:
        """Return whether a hidden page cut off the records after ``last``, and the report cannot know of them."""
        lost = [key + record for key, record in self.truth["key"].items() if key > last]
        reported = self.report.rolled_back or any(gap.last is None for gap in self.report.gaps)
        if not (last and lost) or reported or not self._reverted("root", "branch", "last leaf"):
            return False
        # A db at a higher index may have later records anyway.
        files = [self.raw, *(path.read_bytes() for path, index in self._others() if index <= self.index)]
        return not any(record in raw for record in lost for raw in files)

    def changed(self, bucket: str) -> bool:
        """Return whether a hidden page can explain the contents of a bucket other than ``key``."""
        own = contents.bucket_pages(self.db, bucket)
        has_twin = bucket == "lease" and any(
            index == self.index and all(key + value in path.read_bytes() for key, value in self.truth[bucket].items())
            for path, index in self._others()
        )
        return self._reverted("root") or (not self.pages.isdisjoint(own) and not has_twin)

    def shifted_index(self) -> bool:
        """Return whether a hidden page can pair a consistent index with the records of another transaction."""
        open_ended = any(gap.last is None for gap in self.report.gaps)
        unfinished = self.report.revision > contents.revision(self.truth) or self._reverted("newest meta")
        if open_ended and unfinished and not self.has_wal:
            return True  # nothing tells the leaves of an unfinished commit from those that the tree lost
        # If the newest root is lost, the result comes from freed pages.
        return self._reverted("root", "branch", "last leaf") or (bool(self.pages) and self.report.rolled_back)

    def _reverted(self, *roles: str) -> bool:
        return any(page in self.pages for role in roles for page in self.roles.get(role, ()))

    def _others(self) -> list[tuple]:
        """Return each other db, with the consistent index that it had before any damage."""
        originals = self.scene.originals
        return [(path, contents.index(contents.buckets(originals.get(path, path)))) for path in self.scene.others]

    def _has_later_root(self) -> bool:
        indexes = map(contents.number, re.findall(rb"consistent_index(\0.{7})", self.raw, re.DOTALL))
        return any(self.report.consistent_index < index <= self.index for index in indexes)
