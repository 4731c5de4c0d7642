"""An unreadable file gets the same reason code from the shell fallback as from Python, and is not reported absent."""

import os
import shutil

import pytest

from requorum.hosts.connection import LocalConnection
from requorum.hosts.shell.connection import Shell
from requorum.survey.readers import data_dir as reader
from tests.hosts.test_hosts import open_local_session


def codes(connection, data_dir):
    db, wal, _ = connection.call(reader.read_member, str(data_dir), "", in_full=False)
    return tuple(getattr(part, "code", "read") for part in (db, wal))


@pytest.mark.parametrize(
    ("damage", "expected"),
    [
        (lambda member: shutil.rmtree(member), ("absent", "absent")),
        (lambda member: shutil.rmtree(member / "wal"), ("read", "absent")),
        (lambda member: shutil.rmtree(member / "snap"), ("absent", "read")),
        (lambda member: (member / "snap" / "db").write_bytes(b""), ("empty", "read")),
        (lambda member: (member / "snap" / "db").write_bytes(b"x" * 40000), ("invalid", "read")),
    ],
    ids=["wiped", "no WAL", "no snap directory", "empty db", "overwritten db"],
)
def test_shell_and_python_return_the_same_codes(disks, damage, expected):
    damage(disks / "m1/data/member")
    assert codes(LocalConnection(), disks / "m1/data") == expected
    assert codes(Shell("m1", open_local_session), disks / "m1/data") == expected


def _open_unprivileged(script, args):
    """Start a script that is subject to file permissions, even if the tests run as root."""
    if os.geteuid():
        return open_local_session(script, args)
    return open_local_session(
        'exec setpriv --bounding-set=-dac_override,-dac_read_search sh -c "$@"', [script, "sh", *args]
    )


@pytest.mark.parametrize(
    ("unreadable", "expected"),
    [("", ("denied", "denied")), ("member/snap/db", ("denied", "read")), ("member/wal", ("read", "denied"))],
)
def test_shell_reports_permission_errors_as_denied(disks, unreadable, expected):
    path = disks / "m1/data" / unreadable
    mode = path.stat().st_mode
    path.chmod(0)
    try:
        assert codes(Shell("m1", _open_unprivileged), disks / "m1/data") == expected
    finally:
        path.chmod(mode)
