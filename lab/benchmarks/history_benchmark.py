"""Benchmark ``requorum history`` and ``extract`` against ``inspect --verify``, on a large Kubernetes db."""

import datetime
import json
from random import Random

import click

from lab.benchmarks.salvage_benchmark import measure
from lab.datasets import filler
from lab.tools import etcds
from requorum.etcd.protowire import bytes_field, int_field
from requorum.features.rehearsal.gateway import Gateway, b64

ROUNDS = 3
NAMESPACES = 250
_START = int(datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC).timestamp())
_DATA_BYTES = 3800
"""With its key and metadata, an object then takes about 4 kB of the db."""


@click.command("history")
@click.option("--keys", type=click.IntRange(min=1000), default=500_000, show_default=True, help="Number of 4 kB keys.")
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", help="The output format.")
def command(keys: int, output: str) -> None:
    """Measure the time and peak memory of listing the deletions in a snapshot, and of extracting one object."""
    db = filler.cached_snapshot(f"history-{keys}", etcds.for_tests(), lambda gateway: _fill(gateway, keys))
    verified, listed, extracted = [], [], []
    for _ in range(ROUNDS):
        verified.append(measure(0, "inspect", "--verify", db))
        listed.append(measure(0, "history", db, "--deleted"))
        extracted.append(measure(0, "extract", db, f"configmap/object-{NAMESPACES + 1}", "-n", "team-1"))
    verify_seconds, history_seconds, extract_seconds = min(verified)[0], min(listed)[0], min(extracted)[0]
    result = {
        "keys": keys,
        "file_mb": db.stat().st_size // 1_000_000,
        "verify_seconds": round(verify_seconds, 2),
        "history_seconds": round(history_seconds, 2),
        "extract_seconds": round(extract_seconds, 2),
        "ratio": round(history_seconds / verify_seconds, 2),
        "extract_ratio": round(extract_seconds / verify_seconds, 2),
        "peak_mb": max(peak for _, peak in (*listed, *extracted)),
    }
    lines = (f"{name}: {value}" for name, value in result.items())
    click.echo(json.dumps(result, indent=1) if output == "json" else "\n".join(lines))


def _fill(gateway: Gateway, keys: int) -> None:
    """Create ConfigMaps while three nodes renew their Leases, and then delete one namespace's, one at a time."""
    rng = Random(keys)  # noqa: S311 - data to fill a db with, not a secret
    for first in range(0, keys, filler.PUTS_PER_TXN):
        now = _START + first // filler.PUTS_PER_TXN
        filler.put_all(
            gateway, (_config_map(n, now, rng) for n in range(first, min(first + filler.PUTS_PER_TXN, keys)))
        )
        filler.put_all(gateway, [_lease(f"node-{now % 3}", now)])
    for number in range(0, keys, NAMESPACES):
        gateway.call("/v3/kv/deleterange", {"key": b64(f"/registry/configmaps/team-0/object-{number}")})


def _config_map(number: int, now: int, rng: Random) -> tuple[str, bytes]:
    namespace, name = f"team-{number % NAMESPACES}", f"object-{number}"
    data = bytes_field(2, bytes_field(1, b"settings") + bytes_field(2, rng.randbytes(_DATA_BYTES // 2).hex().encode()))
    return f"/registry/configmaps/{namespace}/{name}", _encode(
        "v1", "ConfigMap", _metadata(namespace, name, now) + data
    )


def _lease(node: str, now: int) -> tuple[str, bytes]:
    spec = bytes_field(2, bytes_field(1, node.encode()) + bytes_field(4, int_field(1, now)))
    value = _encode("coordination.k8s.io/v1", "Lease", _metadata("kube-node-lease", node, _START) + spec)
    return f"/registry/leases/kube-node-lease/{node}", value


def _metadata(namespace: str, name: str, created: int) -> bytes:
    fields = bytes_field(1, name.encode()) + bytes_field(3, namespace.encode()) + bytes_field(8, int_field(1, created))
    return bytes_field(1, fields)


def _encode(api_version: str, kind: str, body: bytes) -> bytes:
    type_meta = bytes_field(1, api_version.encode()) + bytes_field(2, kind.encode())
    return b"k8s\0" + bytes_field(1, type_meta) + bytes_field(2, body) + bytes_field(3, b"") + bytes_field(4, b"")
