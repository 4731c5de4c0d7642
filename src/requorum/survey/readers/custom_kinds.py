"""Find the kinds of custom resources, which their keys do not contain. Runs on the member's host."""

from __future__ import annotations

import contextlib
import itertools
import json
import re
from collections.abc import Iterable

from requorum.etcdfiles import messages
from requorum.etcdfiles.bolt.bbolt import Bolt

KIND = re.compile(r"[A-Za-z][A-Za-z0-9-]{0,62}")
_KEY = re.compile(rb"/(?:registry|kubernetes\.io|openshift\.io)/([\w-]+\.[\w.-]+)/([\w-]+)/")
_DEFINITIONS = "customresourcedefinitions.apiextensions.k8s.io"
_BUILT_IN = (_DEFINITIONS, "apiservices.apiregistration.k8s.io")
_HEAD_BYTES = 400
"""How much of a db record to search for the resource. A record begins with its key."""


class CustomKinds:
    """A search whose result, ``found``, maps ``PLURAL.GROUP`` to the kind."""

    def __init__(self) -> None:
        self.found: dict[str, str] = {}

    def lacks(self, key: bytes) -> bool:
        """Return whether ``key`` holds a custom resource whose kind is still unknown."""
        resource = _resource(key)
        return bool(resource) and resource not in _BUILT_IN and resource not in self.found

    def learn(self, key: bytes, value: bytes) -> None:
        """Record the kind that a custom resource or its definition declares. Ignore any other value."""
        resource = _resource(key) if value.startswith(b"{") else ""
        defines = resource == _DEFINITIONS
        if defines:
            resource = key.rpartition(b"/")[2].decode(errors="replace")
        if resource and resource not in self.found:
            with contextlib.suppress(ValueError, KeyError, TypeError, RecursionError):
                content = json.loads(value)
                kind = (content["spec"]["names"] if defines else content)["kind"]
                if KIND.fullmatch(kind):
                    self.found[resource] = kind

    def search(self, db: str, keys: Iterable[bytes], limit: int) -> None:
        """Look for the missing kinds of ``keys`` in about ``limit`` records. Raises the errors of a damaged db.

        Both ends of the db are read, because definitions tend to be old, and a deleted object's last version new.
        """
        wanted = {_resource(key) for key in keys if self.lacks(key)}
        if not wanted:
            return
        with Bolt(db) as bolt:
            bucket = bolt.bucket(b"key")
            for read in (bolt.backwards, bolt.items):
                for item in itertools.islice(read(bucket) if bucket is not None else (), limit // 2):
                    resource = _resource(bytes(item.value[:_HEAD_BYTES]))
                    if resource in wanted or resource == _DEFINITIONS:
                        record = messages.decode_key_value(item.value)
                        self.learn(record.key, record.value)
                        wanted.difference_update(self.found)
                        if not wanted:
                            return


def _resource(key: bytes) -> str:
    match = _KEY.search(key)
    return (match[2] + b"." + match[1]).decode() if match else ""
