"""The core loads a feature only if the cluster needs it."""

import subprocess
import sys

import pytest

from .clusters import Cluster
from .process import Requorum


@pytest.mark.etcd
def test_a_recovery_without_stores_loads_no_feature(requorum: Requorum, three: Cluster) -> None:
    for command in (["survey"], ["recover", *three.yes]):
        argv = [sys.executable, "-v", "-m", "requorum", *command, "-i", str(three.inventory)]
        ended = subprocess.run(argv, env=requorum.env, capture_output=True, text=True, check=True)
        loaded = [line.split("'")[1] for line in ended.stderr.splitlines() if line.startswith("import 'requorum")]
        assert "requorum.verdict.decide" in loaded
        assert [name for name in loaded if name.startswith("requorum.features")] == []
