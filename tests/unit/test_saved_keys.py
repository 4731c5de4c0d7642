"""A host whose keys could not be read is reported, however the comparison ends."""

from unittest.mock import Mock

import pytest

from requorum.errors import RequorumError, UsageError
from requorum.operations.support import saved_keys

from .evidence import sound, survey

COMPARED = {"_manifests_to_compare": Mock(return_value=["backup"])}
ENDINGS = {
    "no other host lacks a key": {},
    "etcd may be serving": COMPARED | {"_running_without_keys": Mock(return_value=["host2"])},
    "the backup cannot be opened": COMPARED | {"_with_same_roots": Mock(side_effect=RequorumError("wrong key"))},
}


def find(monkeypatch, stubs, **options):
    monkeypatch.setattr(saved_keys, "_read_hosts", Mock(return_value=([], {"host1": "timed out"})))
    for name, stub in ({"_manifests": Mock(return_value=["backup"])} | stubs).items():
        monkeypatch.setattr(saved_keys, name, stub)
    return saved_keys.find(None, survey(sound(1)), None, (), **options)


@pytest.mark.parametrize("ending", ENDINGS)
def test_unread_host_is_reported(monkeypatch, ending):
    problems = find(monkeypatch, ENDINGS[ending]).problems
    assert ("keys-not-compared", "host1") in [(it.code, it.subject) for it in problems]


def test_unread_host_does_not_matter_if_no_backup_has_keys(monkeypatch):
    assert not find(monkeypatch, {"_manifests": Mock(return_value=[])}).problems


def test_replace_keys_names_the_unread_host(monkeypatch):
    with pytest.raises(UsageError) as raised:
        find(monkeypatch, {}, replace_roots=True)
    assert "host1" in raised.value.hint
