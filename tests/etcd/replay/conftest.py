"""The histories that several modules use. Each is a dict of moments by name."""

import pytest

pytest.register_assert_rewrite("tests.etcd.replay.scene")

from .recording import record  # noqa: E402
from .scene import Scene  # noqa: E402


@pytest.fixture
def scene(tmp_path, etcd_dir):
    return Scene(tmp_path, etcd_dir)


@pytest.fixture(scope="session")
def plain(tmp_path_factory, etcd_dir):
    """Plain puts, one per entry, with moments at revisions 121, 521 and 561."""
    with record(tmp_path_factory, etcd_dir) as etcd:
        for name, count in (("early", 120), ("late", 400), ("end", 40)):
            etcd.puts(name, count)
            etcd.save(name)
    return etcd.moments
