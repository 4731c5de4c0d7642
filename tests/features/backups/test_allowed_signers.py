"""``signers`` reads the allowed signers file of ``ssh-keygen``, and ignores none of its restrictions."""

import pytest

from requorum.features.backups.stores import signatures
from requorum.inventory import signers


@pytest.fixture
def key(tmp_path):
    (tmp_path / "key").write_bytes(signatures.new_key())
    return signatures.SigningKey(tmp_path / "key").public


@pytest.mark.parametrize(
    "line",
    [
        "{key}",
        "backups {key}",
        "a@example.com,b@example.com\t{key} a comment",
        '"the team" namespaces="git,requorum-*" {key}',
    ],
)
def test_key_is_read(tmp_path, key, line):
    (tmp_path / "signers").write_text(f"# ours\r\n{line.format(key=key)}\r\n")
    assert signers.read("signers", tmp_path) == (key,)


@pytest.mark.parametrize(
    "line",
    [
        'backups namespaces="git" {key}',
        'backups namespaces="*,!requorum-store" {key}',
        'backups valid-before="20200101" {key}',
        "backups cert-authority {key}",
        "backups {key} {key}",
        "{key} {key}",
        "@revoked {key}",
        'from="192.0.2.1" {key}',
    ],
)
def test_restricted_or_ambiguous_line_trusts_nothing(tmp_path, key, line):
    (tmp_path / "signers").write_text(line.format(key=key))
    with pytest.raises(ValueError, match="signers:1"):
        signers.read("signers", tmp_path)
