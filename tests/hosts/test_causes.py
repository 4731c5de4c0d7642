"""An Unknown's code comes from the error's type or errno, even if the error was raised on a remote host."""

import errno
import json

import pytest

from requorum.base.errors import RequorumError, Unreachable
from requorum.etcd.faults import EtcdFileError
from requorum.hosts.rpc import codec
from requorum.hosts.system import commands
from requorum.survey.readers import causes, data_dir


def raised_from(err, cause):
    err.__cause__ = cause
    return err


@pytest.mark.parametrize(
    ("err", "code"),
    [
        (OSError(errno.ENOENT, "x"), "absent"),
        (OSError(errno.EPERM, "x"), "denied"),
        (OSError(errno.ESTALE, "x"), "io-error"),
        (OSError(errno.EIO, "cat: /d: Permission denied"), "denied"),
        (raised_from(EtcdFileError("/there is no/db", "is empty"), OSError(errno.EIO, "x")), "io-error"),
        (EtcdFileError("/d", "x", "empty"), "empty"),
        (EtcdFileError("/Permission denied/db", "x"), "invalid"),
        (raised_from(RequorumError("x"), OSError(errno.EACCES, "x")), "denied"),
        (raised_from(RequorumError("x"), commands.ExitedNonZero(["docker"], "failed", "permission denied")), "denied"),
        (RequorumError("No such file or directory"), "failed"),
    ],
)
def test_the_code_is_the_same_on_both_sides_of_the_wire(err, code):
    with pytest.raises((OSError, RequorumError)) as caught:
        codec.raise_error(json.loads(json.dumps(codec.encode_error(err))))
    assert (causes.code_of(err), causes.code_of(caught.value)) == (code, code)


def test_a_rejected_ssh_key_is_not_a_denied_file():
    assert causes.code_of(Unreachable("m1: Permission denied (publickey)")) == "unreachable"


@pytest.mark.parametrize(
    ("content", "code"), [(None, "absent"), (b"", "empty"), (b"x" * 9000, "invalid")], ids=range(3)
)
def test_missing_empty_and_damaged_dbs_have_different_codes(content, code, tmp_path):
    snap = tmp_path / "there is no" / "member" / "snap"
    snap.mkdir(parents=True)
    if content is not None:
        (snap / "db").write_bytes(content)
    db, log, tail = data_dir.read_member(str(snap.parents[1]), "", in_full=True)
    assert (db.code, log.code, tail.code) == (code, "absent", "undetermined")
