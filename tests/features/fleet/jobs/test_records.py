"""Records in the ConfigMaps of a real API server."""

import os

import pytest

from requorum.base.errors import RequorumError
from requorum.features.fleet import results
from requorum.features.fleet.jobs.records import MAX_STORED_BYTES, ConfigMapRecords

pytestmark = pytest.mark.slow


def test_record_is_replaced_and_deleted(kube):
    name = "柏林/../A, b"
    for content in (b"{}", b"x" * 3 * MAX_STORED_BYTES, b"\xff\0", b"", "柏林".encode()):
        kube.records.write("saved-plan", name, content)
        assert kube.records.read("saved-plan", name) == content
    for others in (1, 2000):
        assert dict(kube.records.read_many("saved-plan", [name, *map(str, range(others))])) == {name: content}
    assert ConfigMapRecords(kube.api, "other").read("saved-plan", name) is None
    for _ in range(2):
        kube.records.delete("saved-plan", name)
    assert kube.records.read("saved-plan", name) is None


def test_oversized_record_keeps_the_old_one(kube):
    kube.records.write("saved-plan", "a", b"old")
    with pytest.raises(RequorumError, match="does not fit"):
        kube.records.write("saved-plan", "a", os.urandom(MAX_STORED_BYTES))
    assert kube.records.read("saved-plan", "a") == b"old"


def test_damaged_record_is_reported_and_can_be_overwritten(kube):
    kube.records.write("check", "a", b"{}")
    (found,) = kube.api.list("ConfigMap", "requorum/record")
    kube.api.replace(found | {"kind": "ConfigMap", "binaryData": {"record.gz": "AAAA"}})
    assert results.load(kube.records, "check", "a").state == "failed"
    kube.records.write("check", "a", b"new")
    assert kube.records.read("check", "a") == b"new"
