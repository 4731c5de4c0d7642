"""Read the UID of the kube-system namespace, which identifies a Kubernetes cluster."""

import re
from pathlib import Path

from requorum.etcd import messages
from requorum.etcd.bolt.bbolt import Bolt
from requorum.etcd.protowire import WireError, fields

KEY = "/registry/namespaces/kube-system"
_PROTOBUF = b"k8s\0"
_UID_FIELDS = (2, 1, 5)
"""The field numbers of Unknown.raw, Namespace.metadata and ObjectMeta.uid."""


def read(db: Path) -> str:
    """Return the UID in a verified db, or an empty string. The namespace is old, so the search starts at the front."""
    with Bolt(str(db)) as bolt:
        bucket = bolt.bucket(b"key")
        for item in bolt.items(bucket) if bucket else ():
            record = messages.decode_key_value(item.value)
            if record.key == KEY.encode():
                return parse(bytes(record.value))
    return ""


def parse(value: bytes) -> str:
    """Return the UID of a stored Kubernetes object, or an empty string if it is encrypted or malformed."""
    uid: object
    try:
        if value.startswith(_PROTOBUF):
            value = value.removeprefix(_PROTOBUF)
            for wanted in _UID_FIELDS:
                value = next((v for number, _, v in fields(value) if number == wanted and isinstance(v, bytes)), b"")
            uid = value.decode()
        else:
            document = messages.decode_json(value)
            uid = document["metadata"]["uid"] if isinstance(document, dict) else ""
    except (WireError, LookupError, TypeError, ValueError):
        return ""
    return uid if isinstance(uid, str) and re.fullmatch(r"[\w-]{1,64}", uid, re.ASCII) else ""
