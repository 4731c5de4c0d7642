"""A keep-alive client for etcd's JSON gateway, used by the rehearsal's load generator and audit.

A request either returns etcd's response or raises :class:`RequestFailed`. A failed write may still have been applied,
and the audit accepts both outcomes.
"""

import base64
import http.client
import json
import ssl
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit


class RequestFailed(Exception):
    """The request got no successful response, so its outcome is unknown."""


class Compacted(RequestFailed):
    """The requested revisions have been compacted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyValue:
    """A key, its value and its metadata, as returned by etcd."""

    key: str
    value: str
    mod_revision: int
    create_revision: int
    version: int
    lease: int


def b64(text: str) -> str:
    """Encode text as base64, which the gateway requires for keys and values."""
    return base64.b64encode(text.encode()).decode()


def _unb64(text: str) -> str:
    return base64.b64decode(text).decode(errors="surrogateescape")


def decode_key_value(kv: dict[str, Any]) -> KeyValue:
    """Decode a key-value pair from a gateway response."""
    return KeyValue(
        key=_unb64(kv.get("key", "")),
        value=_unb64(kv.get("value", "")),
        mod_revision=int(kv.get("mod_revision", 0)),
        create_revision=int(kv.get("create_revision", 0)),
        version=int(kv.get("version", 0)),
        lease=int(kv.get("lease", 0)),
    )


class Gateway:
    """A connection to one member that opens on first use and reopens after a failure. An SSL ``context`` enables TLS."""

    def __init__(self, client_url: str, timeout: float = 5.0, context: ssl.SSLContext | None = None) -> None:
        parts = urlsplit(client_url)
        self._connection: http.client.HTTPConnection
        if context is not None:
            host = parts.hostname or ""
            self._connection = http.client.HTTPSConnection(host, parts.port, timeout=timeout, context=context)
        else:
            self._connection = http.client.HTTPConnection(parts.hostname or "", parts.port, timeout=timeout)

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def call(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """POST ``body`` as JSON and return the parsed response. Raises RequestFailed unless the request succeeds."""
        try:
            self._connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
            response = self._connection.getresponse()
            raw = response.read()
            parsed = json.loads(raw)
        except (OSError, http.client.HTTPException, ValueError) as err:
            self._connection.close()
            raise RequestFailed(str(err) or type(err).__name__) from err
        if response.status != 200 or not isinstance(parsed, dict):
            raise RequestFailed(raw.decode(errors="replace")[:200])
        return parsed

    def read_all(self, prefix: str = "/", page_size: int = 1000) -> Iterator[KeyValue]:
        """Yield every key from ``prefix`` to the end of the key space, using serializable reads of this member."""
        start = b64(prefix)
        while True:
            body = {"key": start, "range_end": b64("\0"), "limit": page_size, "serializable": True}
            response = self.call("/v3/kv/range", body)
            records = [decode_key_value(kv) for kv in response.get("kvs", [])]
            yield from records
            if not response.get("more") or not records:
                return
            start = b64(records[-1].key + "\0")

    def revision(self) -> int:
        """Return the member's local revision, using a serializable read."""
        response = self.call("/v3/kv/range", {"key": b64("/"), "serializable": True})
        return int(response["header"]["revision"])

    def history(self, first: int, last: int) -> Iterator[tuple[bool, KeyValue]]:
        """Yield (is_delete, record) for each event from revision ``first`` to ``last`` in this member's store.

        Raises Compacted if those revisions were compacted, and RequestFailed if the watch fails.
        """
        body = {"create_request": {"key": b64("\0"), "range_end": b64("\0"), "start_revision": str(first)}}
        try:
            self._connection.request("POST", "/v3/watch", json.dumps(body), {"Content-Type": "application/json"})
            response = self._connection.getresponse()
            while line := response.readline():
                result = json.loads(line).get("result", {})
                if int(result.get("compact_revision", 0)):
                    raise Compacted("the history was compacted")
                if result.get("canceled"):
                    raise RequestFailed(str(result.get("cancel_reason") or "the watch was refused"))
                revision = 0
                for event in result.get("events", []):
                    record = decode_key_value(event["kv"])
                    revision = record.mod_revision
                    if revision <= last:
                        yield event.get("type") == "DELETE", record
                if revision >= last:
                    return
        except (OSError, http.client.HTTPException, ValueError) as err:
            raise RequestFailed(str(err) or type(err).__name__) from err
        finally:
            self._connection.close()
