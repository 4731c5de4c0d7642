"""Reading sibling leaves in batches gives the same result as reading page by page, in intact and damaged dbs."""

import struct
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import Bolt, Bucket
from requorum.etcd.bolt.tree import Tree
from requorum.etcd.checksum import fnv1a64
from tests.limits import examples

PAGE = 512
ROOT = 2
Shape = tuple[list[int], int]
"""The sizes of a leaf's values, and the number of free pages before it."""
shapes = st.lists(
    st.tuples(st.lists(st.sampled_from([0, 9, 200, 700]), min_size=1, max_size=3), st.sampled_from([0, 0, 0, 2, 30])),
    min_size=2,
    max_size=8,
)


def page(pgid: int, flags: int, elements: list[bytes], bodies: list[bytes]) -> bytes:
    """Return a page with its overflow."""
    body = b"".join(elements + bodies)
    overflow = (bbolt.HEADER_SIZE + len(body) - 1) // PAGE
    return (bbolt.HEADER.pack(pgid, flags, len(elements), overflow) + body).ljust((overflow + 1) * PAGE, b"\0")


def positions(bodies: list[bytes]) -> list[int]:
    """Return the distance from each element to its key."""
    return [(len(bodies) - n) * bbolt.ELEMENT_SIZE + sum(map(len, bodies[:n])) for n in range(len(bodies))]


def build(leaves: list[Shape], order: list[int]) -> tuple[bytearray, list[int]]:
    """Return a file with one branch and its leaves, which are stored in ``order``; and the ids of those pages."""
    raw, pgids = bytearray((ROOT + 1) * PAGE), {}
    for number in order:
        sizes, gap = leaves[number]
        raw += bytes(gap * PAGE)
        pgids[number] = len(raw) // PAGE
        bodies = [bytes([number + 1, n + 1]) + b"v" * size for n, size in enumerate(sizes)]
        elements = [bbolt.LEAF_ELEMENT.pack(0, at, 2, size) for at, size in zip(positions(bodies), sizes, strict=True)]
        raw += page(pgids[number], bbolt.LEAF, elements, bodies)
    keys = [bytes([number + 1, 1]) for number in range(len(leaves))]
    elements = [bbolt.BRANCH_ELEMENT.pack(at, 2, pgids[number]) for number, at in enumerate(positions(keys))]
    raw[ROOT * PAGE : (ROOT + 1) * PAGE] = page(ROOT, bbolt.BRANCH, elements, keys)
    meta = struct.pack("<IIIIQQQQQ", bbolt.MAGIC, bbolt.VERSION, PAGE, 0, ROOT, 0, 0, len(raw) // PAGE, 1)
    raw[:PAGE] = page(0, bbolt.META, [], [meta, struct.pack("<Q", fnv1a64(meta))])
    return raw, [ROOT, *pgids.values()]


def read(path: Path, *, page_by_page: bool) -> object:
    """Walk the tree, and return its items, damage and visited pages."""
    with Bolt(str(path)) as bolt:
        tree = Tree(bolt)
        if page_by_page:
            tree.report(0, "page", "a tree with known damage is read page by page")
        known, items, hashed = len(tree.damage), [], b""
        for leaves in tree.leaves(Bucket(ROOT)):
            hashed += b"".join(leaves.data[begin:end] for _, begin, end in leaves.spans)
            items += [
                (key, leaves.data[begin:end], leaves.pgid_at(begin), position in leaves.buckets)
                for position, (key, begin, end) in enumerate(leaves.items)
            ]
        assert hashed == b"".join(key + value for key, value, _, _ in items)
        return items, tree.damage[known:], bytes(tree.visited)


@pytest.fixture(scope="module")
def db(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A file that each example overwrites."""
    return tmp_path_factory.mktemp("leaves") / "db"


@pytest.mark.slow
@settings(max_examples=examples(400))
@given(leaves=shapes, data=st.data())
def test_batched_read_matches_for_any_layout_and_damage(db: Path, leaves: list[Shape], data: st.DataObject) -> None:
    """Leaves may be adjacent, apart or out of order, and the file may be truncated."""
    in_order = list(range(len(leaves)))
    raw, pgids = build(leaves, data.draw(st.just(in_order) | st.permutations(in_order)))
    hits = st.tuples(st.sampled_from(pgids), st.integers(0, 70), st.integers(0, 255))
    for pgid, offset, byte in data.draw(st.lists(hits, max_size=2)):
        raw[pgid * PAGE + offset] = byte
    db.write_bytes(raw[: len(raw) - data.draw(st.sampled_from([0, 0, 1, PAGE]))])
    assert read(db, page_by_page=False) == read(db, page_by_page=True)


def test_batched_read_matches_for_every_changed_structure_byte(db: Path) -> None:
    """Change each byte of the headers, elements and first keys in turn."""
    raw, pgids = build([([9, 9], 0), ([9, 700], 0), ([0, 9], 0)], [0, 1, 2])
    db.write_bytes(raw)
    with Bolt(str(db)) as bolt:
        assert len(next(Tree(bolt).leaves(Bucket(ROOT))).spans) == 3
    with db.open("r+b", buffering=0) as file:
        for at in (pgid * PAGE + offset for pgid in pgids for offset in range(72)):
            for byte in (0, (raw[at] + 1) % 256, (raw[at] - 1) % 256, raw[at] ^ 4, raw[at]):
                file.seek(at)
                file.write(bytes([byte]))
                assert read(db, page_by_page=False) == read(db, page_by_page=True), (at, byte)


@pytest.mark.parametrize(("bound", "damaged"), [(b"\2\1", False), (b"\2\2", True)])
def test_a_branch_with_a_key_below_its_range_is_damaged(db: Path, bound: bytes, damaged: bool) -> None:
    """The root assigns keys from ``bound`` on to a branch, whose first key is 2, 1."""
    raw, (_, first, second, third) = build([([9], 1), ([9], 0), ([9], 0)], [0, 1, 2])
    branches = {ROOT: {b"\1\1": first, bound: ROOT + 1}, ROOT + 1: {b"\2\1": second, b"\3\1": third}}
    for pgid, children in branches.items():
        keys = list(children)
        elements = [
            bbolt.BRANCH_ELEMENT.pack(at, 2, children[key]) for key, at in zip(keys, positions(keys), strict=True)
        ]
        raw[pgid * PAGE : (pgid + 1) * PAGE] = page(pgid, bbolt.BRANCH, elements, keys)
    db.write_bytes(raw)
    with Bolt(str(db)) as bolt:
        tree = Tree(bolt)
        assert sum(len(leaves.items) for leaves in tree.leaves(Bucket(ROOT))) == 3
        assert [damage.offset // PAGE for damage in tree.damage] == [ROOT + 1] * damaged
        if damaged:
            with pytest.raises(bbolt.BadPage, match="out of order"):
                list(Tree(bolt).leaf_places(Bucket(ROOT)))
