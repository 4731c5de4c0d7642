"""Parse manifests and verification records. They are untrusted, because anyone who can write to a store can edit them."""

import re
from typing import Any, TypeVar

from requorum import decoding
from requorum.backups.manifest import SCHEMA, VERIFICATION_SCHEMA, Manifest, Verification, timestamp

T = TypeVar("T")

MAX_BYTES = 1 << 20
_MAX_TEXT = 4096
_FILE_NAME = re.compile(r"(?!manifest\.json$|verified-)[A-Za-z0-9][A-Za-z0-9._-]{0,199}")
_SHA256 = re.compile("[0-9a-f]{64}")
_ETCD_ID = re.compile("[0-9a-f]{1,16}")


def parse_manifest(raw: bytes, backup_id: str | None = None) -> Manifest:
    """Parse a manifest, whose ID must be any ``backup_id``. Raises ValueError, whose message completes "the manifest"."""
    manifest = _parse(raw, Manifest, SCHEMA)
    files = manifest.files
    numbers = [manifest.revision, manifest.index, manifest.term, manifest.hash or 0, manifest.keys or 0]
    numbers += [abs(manifest.compact_revision), *(size for file in files for size in (file.size, file.plain_size))]
    _require(
        ID=backup_id in (manifest.id, None),
        time=_is_time(manifest.time) and (not manifest.reset_time or _is_time(manifest.reset_time)),
        number=all(0 <= number < 1 << 63 for number in numbers),
        cluster_ID=not manifest.cluster_id or _ETCD_ID.fullmatch(manifest.cluster_id),
        member_ID=all(_ETCD_ID.fullmatch(member.id) for member in manifest.members),
        etcd_version=re.fullmatch(r"([0-9][0-9A-Za-z.+~_-]{0,63})?", manifest.etcd_version),
        file_list=[file.role for file in files].count("snapshot") == 1 and len({f.name for f in files}) == len(files),
        file_name=all(_FILE_NAME.fullmatch(file.name) for file in files),
        digest=all(_SHA256.fullmatch(digest) for file in files for digest in (file.sha256, file.plain_sha256)),
    )
    return manifest


def parse_verification(raw: bytes, manifest: Manifest) -> Verification:
    """Parse the record of a check of the snapshot in ``manifest``. Raises ValueError."""
    check = _parse(raw, Verification, VERIFICATION_SCHEMA)
    _require(
        time=_is_time(check.time),
        duration=0 <= check.seconds < 1e9,
        digest=check.plain_sha256 == manifest.snapshot.plain_sha256,
        result=not (check.passed and check.problem),
    )
    return check


def _parse(raw: bytes, shape: type[T], schema: str) -> T:
    _require(size=len(raw) <= MAX_BYTES)
    try:
        data = _sanitize(decoding.from_json(raw, dict))
        if data.get("schema") == schema:
            return decoding.from_builtins(data, shape)
    except decoding.ERRORS as err:
        raise ValueError(f"is damaged: {_sanitize(str(err)[:200])}") from err
    _require(schema=re.fullmatch(rf"{schema.rpartition('/')[0]}/v[0-9]{{1,3}}", str(data.get("schema"))))
    raise ValueError(f"has the format {data['schema']}, which needs a newer requorum")


def _sanitize(value: Any) -> Any:
    """Shorten text and replace its control characters. An odd name is no reason to reject a backup."""
    if isinstance(value, dict):
        return {key: _sanitize(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_sanitize(item) for item in value]
    if isinstance(value, str) and (len(value) > _MAX_TEXT or not value.isprintable()):
        return "".join(c if c.isprintable() else " " if c.isspace() else "\ufffd" for c in value[:_MAX_TEXT])
    return value


def _is_time(text: str) -> bool:
    try:
        timestamp(text)
    except ValueError:
        return False
    return True


def _require(**valid: object) -> None:
    for name, is_valid in valid.items():
        if not is_valid:
            raise ValueError(f"is damaged: invalid {name.replace('_', ' ')}")
