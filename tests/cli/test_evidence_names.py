"""An evidence archive names no etcd key, although the run's own files do."""

import json
import re
import tarfile

import msgspec
import pytest

from requorum.runs.history import key_names
from requorum.survey.evidence.salvage import KeySample, SalvageSummary
from requorum.verdict.explain.salvage import warnings

from .test_restore_at import at, shop  # noqa: F401 - a fixture


def test_names_are_removed_from_a_salvage_its_warnings_and_a_torn_line():
    sample = KeySample(count=30, names=('Secret shop/"tls"', "/shop; é"))
    samples = dict.fromkeys(("missing", "stale", "unverified", "omitted", "recounted"), sample)
    summary = SalvageSummary(sha256="", size=0, records=0, live_keys=0, omitted_entries=1, **samples)
    raw = msgspec.json.encode([summary, [*warnings(summary)]])
    cleared = key_names.remove({"plan.json": raw, "m1/journal.jsonl": raw + b"\n" + raw[:-1], "now.json": b"{ }"})
    assert b"shop" not in b"".join(cleared.values())
    assert json.loads(cleared["plan.json"])[0]["missing"] == {"count": 30, "names": []}
    assert cleared["now.json"] == b"{ }"


@pytest.mark.etcd
@pytest.mark.slow
def test_archive_of_a_rolled_back_restore_names_no_key(shop, requorum, tmp_path):  # noqa: F811 - a fixture
    live, archive = shop(), tmp_path / "evidence.tar.gz"
    run = requorum.json(*at(live, 16), *live.yes, code=(0, 3))["run"]
    assert b"shop/" in (requorum.state / "runs" / run / "plan.json").read_bytes()
    live.call("/v3/kv/put", key="c2hvcC9uZXc=")  # shop/new
    requorum("rollback", run, *live.yes, code=4)
    assert "shop/new" in requorum("rollback", run, *live.yes, "--discard-writes", 99, code=(0, 3)).out
    requorum("evidence", run, "--save", archive, code=0)
    with tarfile.open(archive) as files:
        assert [file.name for file in files if re.search(rb'shop|[ "]/lock', files.extractfile(file).read())] == []
