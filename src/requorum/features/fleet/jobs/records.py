"""Keep a fleet's records in ConfigMaps. They have no owner, so they outlive pods and Jobs."""

import base64
import contextlib
import gzip
import io
import zlib
from collections.abc import Iterable, Iterator

from requorum.base.errors import RequorumError
from requorum.features.fleet.engine import RecordKind
from requorum.features.fleet.jobs import protocol
from requorum.features.fleet.jobs.client import Api, Object, selector
from requorum.features.fleet.model import key_of

MAX_STORED_BYTES = 1 << 20
_MAX_PLAIN_BYTES = 16 << 10
_MAX_EXPANDED_BYTES = 64 << 20
_MAX_SELECTOR_VALUES = 100
"""More values could exceed a proxy's limit on the length of a URL."""
_KIND_LABEL = "requorum/record"
_PLAIN, _COMPRESSED = "record", "record.gz"


class ConfigMapRecords:
    """One ConfigMap per record. A short record is stored as text, so that kubectl can show it."""

    def __init__(self, api: Api, fleet: str) -> None:
        self._api = api
        self._fleet = fleet

    def read(self, kind: RecordKind, name: str) -> bytes | None:
        """Return a record, or None if it does not exist."""
        found = self._api.get("ConfigMap", self._name(kind, name))
        return _decode(found) if found else None

    def read_many(self, kind: RecordKind, clusters: Iterable[str]) -> Iterator[tuple[str, bytes]]:
        """Yield the name and content of each of these records that exists, from one list."""
        wanted = {self._name(kind, name): name for name in clusters}
        labels = selector(protocol.labels(self._fleet) | {_KIND_LABEL: kind})
        if len(wanted) <= _MAX_SELECTOR_VALUES:
            labels += f",{protocol.CLUSTER} in ({','.join(map(key_of, wanted.values()))})"
        for found in self._api.list("ConfigMap", labels) if wanted else ():
            if name := wanted.get(found["metadata"]["name"]):
                yield name, _decode(found)

    def write(self, kind: RecordKind, name: str, content: bytes) -> None:
        """Create or replace a record."""
        fields = _encode(content)
        if fields is None:
            raise RequorumError(
                f"the {kind} record of {name} does not fit in a ConfigMap (1 MiB after compression)",
                hint="use `--engine local` for this cluster",
            )
        metadata = {"name": self._name(kind, name), "labels": protocol.labels(self._fleet, name) | {_KIND_LABEL: kind}}
        self._api.replace({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, **fields})

    def delete(self, kind: RecordKind, name: str) -> None:
        """Delete a record if it exists."""
        self._api.delete("ConfigMap", self._name(kind, name))

    def _name(self, kind: RecordKind, name: str) -> str:
        return f"{key_of(self._fleet)}.{kind}.{key_of(name)}"


def _encode(content: bytes) -> Object | None:
    """Return the fields of a ConfigMap that hold ``content``, or None if it is too large."""
    if len(content) <= _MAX_PLAIN_BYTES:
        with contextlib.suppress(UnicodeDecodeError):
            return {"data": {_PLAIN: content.decode()}}
    packed = gzip.compress(content, mtime=0)
    if len(packed) > MAX_STORED_BYTES or len(content) > _MAX_EXPANDED_BYTES:
        return None
    return {"binaryData": {_COMPRESSED: base64.b64encode(packed).decode()}}


def _decode(config_map: Object) -> bytes:
    """Return a ConfigMap's record. A damaged one is empty, which its reader reports."""
    try:
        if packed := config_map.get("binaryData", {}).get(_COMPRESSED):
            return gzip.GzipFile(fileobj=io.BytesIO(base64.b64decode(packed))).read(_MAX_EXPANDED_BYTES)
        return str(config_map["data"][_PLAIN]).encode()
    except (KeyError, OSError, EOFError, zlib.error):
        return b""
