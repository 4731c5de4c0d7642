"""Random edits of random bbolt files give a valid file with the expected contents, and leave the old pages alone."""

import random
import subprocess

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.editing import Edit
from requorum.etcd.bolt.layout import Layout
from requorum.etcd.bolt.tree import Tree
from requorum.hosts.system import files
from tests.fixtures.restoring import contents

NAMES = (b"meta", b"b", b"c", b"d")


def random_items(rng):
    """Return items for an empty, an inline, a one-page or a deep bucket, sometimes with overflow pages."""
    count, size = rng.choice([0, 1, 3, 30, 600]), rng.choice([0, 40, 400, 3000])
    return {rng.randbytes(rng.randint(1, 60)): rng.randbytes(rng.randint(0, size)) for _ in range(count)}


def edit_randomly(rng, path):
    """Create a file and edit it three times, checking each result."""
    size = rng.choice([1024, 4096, 16384, 65536])
    model, pages = {name: random_items(rng) for name in NAMES[:3]}, Layout(size)
    head = pages.finish({name: pages.small_bucket(sorted(items.items())) for name, items in model.items()})
    path.write_bytes(head + b"".join(pages.tail))
    for _ in range(3):
        before = path.read_bytes()
        with bbolt.Bolt(str(path)) as bolt:
            edit, txid = Edit(bolt), bolt.meta.txid
            for name in rng.sample(NAMES, rng.randint(0, 4)):
                if rng.random() < 0.3:
                    model[name] = random_items(rng)
                    edit.replace(name, model[name])
                else:
                    key, value = max(model.setdefault(name, {}), default=b"") + b"\0", bytes(rng.choice([0, 9, size]))
                    model[name][key] = value
                    edit.append(name, key, value)
            for offset, data in edit.finish():
                files.write_at(path, offset, data)
        assert contents(path) == {name: sorted(items.items()) for name, items in model.items()}
        assert path.read_bytes()[2 * size : len(before)] == before[2 * size :]
        with bbolt.Bolt(str(path)) as bolt:
            tree = Tree(bolt)
            for name in model:
                list(tree.leaves(bolt.bucket(name)))
            assert not tree.damage
            assert bolt.file_size == bolt.meta.size
            assert [(meta.txid % 2, meta.root) for meta in bolt.metas] == [(0, bolt.meta.root), (1, bolt.meta.root)]
            assert all(meta.txid > txid for meta in bolt.metas)


@pytest.mark.slow
@settings(max_examples=60)
@given(seed=st.integers(0, 1 << 32))
def test_edits_match_a_model(tmp_path_factory, seed):
    edit_randomly(random.Random(seed), tmp_path_factory.getbasetemp() / "edited.db")


@settings(max_examples=20)
@given(seed=st.integers(0, 1 << 32))
def test_bbolt_accepts_the_result(tmp_path_factory, etcd_dir, seed):
    """``snapshot status`` runs bbolt's integrity check."""
    path = tmp_path_factory.getbasetemp() / "checked.db"
    edit_randomly(random.Random(seed), path)
    subprocess.run([etcd_dir / "etcdutl", "snapshot", "status", path], check=True, capture_output=True, timeout=60)


def test_append_writes_only_one_path_of_the_tree(tmp_path):
    pages = Layout(1024)
    head = pages.finish({b"a": pages.small_bucket([(b"%08d" % number, bytes(200)) for number in range(10_000)])})
    (tmp_path / "db").write_bytes(head + b"".join(pages.tail))
    with bbolt.Bolt(str(tmp_path / "db")) as bolt:
        edit = Edit(bolt)
        with pytest.raises(ValueError, match="highest"):
            edit.append(b"a", b"00009999", b"")
        edit.append(b"a", b"z", b"")
        assert sum(len(data) for _, data in edit.finish()) <= 8 * 1024
