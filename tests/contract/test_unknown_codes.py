"""A file that cannot be read gets the same code over plain shell as with Python, and is never called absent."""

import os
import shutil

import pytest

from requorum.hosts.connection import LocalConnection
from requorum.hosts.shell.connection import Shell
from requorum.survey.readers import data_dir as reader

from .test_hosts import _open


def codes(connection, data_dir):
    db, log, _ = connection.call(reader.read_member, str(data_dir), "", in_full=False)
    return tuple(getattr(part, "code", "read") for part in (db, log))


@pytest.mark.parametrize(
    ("harm", "expected"),
    [
        (lambda member: shutil.rmtree(member), ("absent", "absent")),
        (lambda member: shutil.rmtree(member / "wal"), ("read", "absent")),
        (lambda member: shutil.rmtree(member / "snap"), ("absent", "read")),
        (lambda member: (member / "snap" / "db").write_bytes(b""), ("empty", "read")),
        (lambda member: (member / "snap" / "db").write_bytes(b"x" * 40000), ("invalid", "read")),
    ],
    ids=["wiped", "no WAL", "no snap directory", "empty db", "overwritten db"],
)
def test_both_ways_agree(disks, harm, expected):
    harm(disks / "m1/data/member")
    assert codes(LocalConnection(), disks / "m1/data") == expected
    assert codes(Shell("m1", _open), disks / "m1/data") == expected


def _open_unprivileged(script, words):
    """Run a script to which file modes apply, also when the tests run as root."""
    if os.geteuid():
        return _open(script, words)
    return _open('exec setpriv --bounding-set=-dac_override,-dac_read_search sh -c "$@"', [script, "sh", *words])


@pytest.mark.parametrize(
    ("closed", "expected"),
    [("", ("denied", "denied")), ("member/snap/db", ("denied", "read")), ("member/wal", ("read", "denied"))],
)
def test_what_the_shell_may_not_read_is_denied(disks, closed, expected):
    path = disks / "m1/data" / closed
    mode = path.stat().st_mode
    path.chmod(0)
    try:
        assert codes(Shell("m1", _open_unprivileged), disks / "m1/data") == expected
    finally:
        path.chmod(mode)
