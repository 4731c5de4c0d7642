"""Read request IDs, and estimate when a cluster first ran from the first one in its WAL.

An ID has two bytes of the member ID, five bytes of the process's start time in milliseconds, and a counter that carries
into the time (pkg/idutil in etcd). Unlike a file's times, it survives a copy. It is only as good as the host's clock.
"""

import contextlib
import itertools
import time

from requorum.etcd import messages, protowire
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.protowire import WireError
from requorum.etcd.wal import chain, waldir

_WRAP_MS = 1 << 40
_CLOCK_SKEW_SECONDS = 86400
_EARLIEST_SECONDS = 1_420_070_400
"""The start of 2015. An earlier time comes from a clock that was not set."""
_ID_FIELD, _HEADER_FIELD = 1, 100


def first_start(wal: waldir.Log) -> str:
    """Return when the etcd that proposed the cluster's first request started, or an empty string if it is unknown."""
    if waldir.restored_at(wal) is None:
        return ""
    with contextlib.suppress(EtcdFileError, WireError):
        for record in itertools.islice(waldir.records_of(wal.wal_dir), waldir.MAX_INITIAL_RECORDS):
            if not record.sound:
                break
            if record.type == chain.ENTRY:
                entry = messages.decode_entry(record.data)
                # The entries with which a restore drops leased keys have no ID, because no etcd proposed them.
                if entry.type == messages.ENTRY_NORMAL and request_id(entry.data):
                    return request_time(entry.data, time.time())
    return ""


def request_id(request: bytes) -> int:
    """Return a request's ID, or 0 if it has none. Raises WireError if it is malformed."""
    fields = {number: value for number, _, value in protowire.fields(request)}
    header = fields.get(_HEADER_FIELD)
    if isinstance(header, bytes):
        fields = {number: value for number, _, value in protowire.fields(header)}
    value = fields.get(_ID_FIELD)
    return value if isinstance(value, int) else 0


def request_id_of(encoded_entry: bytes) -> str:
    """Return the hexadecimal ID of the request in an entry, or an empty string if it has none."""
    with contextlib.suppress(WireError):
        entry = messages.decode_entry(encoded_entry)
        if entry.type == messages.ENTRY_NORMAL and (number := request_id(entry.data)):
            return f"{number:x}"
    return ""


def request_time(request: bytes, now: float) -> str:
    """Return the time in a request's ID, or an empty string if it is implausible. Raises WireError if malformed."""
    if not (number := request_id(request)):
        return ""
    latest = int((now + _CLOCK_SKEW_SECONDS) * 1000)
    seconds = (latest - (latest - (number >> 8)) % _WRAP_MS) // 1000
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(seconds)) if seconds >= _EARLIEST_SECONDS else ""
