"""Prepare a WAL archive of Kubernetes-style transactions, and a data dir that has the same entries in its WAL.

Clients would need many minutes for a million entries. So they are appended to a stopped member's WAL, etcd applies
them, and the archiver ships them in one round. It cuts shipments at 4 MB, about a minute of a modest cluster's writes.
Only the last of them has a new time and revision.
"""

import contextlib
import hashlib
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from random import Random

import pyrage

from lab.datasets import filler
from lab.programs import LabError, run
from lab.tools import etcds
from requorum.etcd import messages
from requorum.etcd.protowire import bytes_field, int_field
from requorum.etcd.wal import reading, scan, waldir, writing
from requorum.features.backups.archive import layout, upkeep
from requorum.features.backups.stores import signatures
from requorum.features.backups.stores.directory import DirectoryStore
from requorum.features.backups.stores.signed import SignedStore
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway
from requorum.inventory.backups import Signing

CHECKOUT = Path(__file__).resolve().parents[2]
SECONDS = 7200
_LEASES, _CONFIG_MAPS = 200, 2000
_COMPACT_EVERY = 14_000
_SHIPMENTS_PER_OBJECT = 12
"""The archiver merges each quarter of an hour."""
_WORDS = ("server", "client", "cache", "timeout", "retry", "limit", "pool", "queue", "tls", "log", "metrics", "shard")


@dataclass(frozen=True, kw_only=True)
class Prepared:
    """What etcd held after it had applied the entries. ``config_map`` was written last, at ``config_map_revision``."""

    entries: int
    etcd: str
    revision: int
    digest: str
    config_map: str
    config_map_revision: int


def prepared(data: Path, entries: int, etcd_dir: Path) -> Prepared:
    """Describe the set in ``data``, after creating it if that is empty. Raises LabError if it has anything else."""
    description = data / "prepared.json"
    if not description.exists():
        if any(data.glob("*")):
            raise LabError(f"{data} has no complete set; name an empty directory")
        data.mkdir(parents=True, exist_ok=True)
        description.write_text(json.dumps(asdict(_prepare(data, entries, etcd_dir))))
    found = Prepared(**json.loads(description.read_text()))
    if (found.entries, found.etcd) != (entries, etcds.version_in(etcd_dir)):
        raise LabError(f"{data} has {found.entries} entries from etcd {found.etcd}; name another directory")
    return found


def lay_out(data: Path, root: Path, etcd_dir: Path) -> cluster.Member:
    """Configure a member without a data dir in ``root``. It gets a copy of the store, because a restore adds to it.

    The inventory has no ``archive`` setting, so the archiver takes no base that would shorten the replay.
    """
    (member,) = cluster.write_configs(root, 1, etcd_dir, "bench")
    config = member.config.read_text()
    # The advertised URL ties the backup to the member. It listens elsewhere, so that two runs can share a set.
    for manifest in data.glob("store/bench/*/manifest.json"):
        (url,) = json.loads(manifest.read_text())["members"][0]["peer_urls"]
        config = re.sub(r"(?m)^(initial-.*)http://.*", rf"\g<1>{url}", config)
    member.config.write_text(f"{config}max-wals: 0\nquota-backend-bytes: {8 << 30}\n")
    shutil.copytree(data / "store", root / "store")
    backups = {
        "stores": ["store"],
        "recipients": [str(pyrage.x25519.Identity.from_str((data / "key").read_text()).to_public())],
        "signers": [signatures.SigningKey(data / "signing").public],
        "signing_key": str(data / "signing"),
    }
    with (root / "inventory.yaml").open("a") as inventory:
        inventory.write(f"backups: {json.dumps(backups)}\n")
    return member


def environment(root: Path, checkout: Path = CHECKOUT) -> dict[str, str]:
    """Return the variables with which Python runs a checkout's requorum, and keeps its state in ``root``."""
    return {
        "PATH": os.defpath,
        "HOME": str(root),
        "REQUORUM_STATE_DIR": str(root / "state"),
        "PYTHONPATH": str(checkout / "src"),
        **{name: os.environ[name] for name in ("PYTHONPYCACHEPREFIX", "TMPDIR") if name in os.environ},
    }


@contextlib.contextmanager
def serving(member: cluster.Member, etcd_dir: Path) -> Iterator["subprocess.Popen[bytes]"]:
    """Start a member, and yield its process once it has applied its WAL. Raises LabError."""
    log, deadline = member.directory / "etcd.log", time.monotonic() + SECONDS
    with log.open("wb") as file:
        process = subprocess.Popen([etcd_dir / "etcd", "--config-file", member.config], stderr=file, env={})
    try:
        while process.poll() is None and time.monotonic() < deadline:
            with contextlib.suppress(TimeoutError):
                cluster.wait_ready(member, time.monotonic() + 1)
                break
        else:
            raise LabError(f"etcd did not start: {log.read_text()[-800:]}")
        yield process
    finally:
        cluster.kill_at_once([process])


def digest_of(member: cluster.Member) -> str:
    """Hash a running member's keys, with their values, revisions and versions."""
    with contextlib.closing(Gateway(member.client_url, 60)) as gateway:
        return hashlib.sha256(ascii([*gateway.read_all("\0")]).encode()).hexdigest()


def _prepare(data: Path, entries: int, etcd_dir: Path) -> Prepared:
    for name, secret in (("key", str(pyrage.x25519.Identity.generate()).encode()), ("signing", signatures.new_key())):
        (data / name).touch(0o600)
        (data / name).write_bytes(secret)
    (data / "store").mkdir()
    root, workload = data / "preparing", _Workload()
    member = lay_out(data, root, etcd_dir)

    def backup(command: str) -> None:
        argv = [sys.executable, "-Pm", "requorum", "backup", command, f"--inventory={root}/inventory.yaml"]
        result = run(argv, env=environment(root), seconds=SECONDS, check=False)
        if result.returncode not in (0, 3):
            raise LabError(f"`requorum backup {command}` exited with code {result.returncode}: {result.stderr[-800:]}")

    with serving(member, etcd_dir) as process:
        with contextlib.closing(Gateway(member.client_url, 60)) as gateway:
            workload.create_objects(gateway)
        backup("create")
        backup("archive")
        process.terminate()
        process.wait(60)
    _append(member.data_dir / "member" / "wal", itertools.islice(workload.requests(), entries))
    shutil.copytree(member.data_dir, data / "floor")
    with serving(member, etcd_dir), contextlib.closing(Gateway(member.client_url, 60)) as gateway:
        if (revision := gateway.revision()) != workload.revision:
            raise LabError(f"etcd reached revision {revision} instead of {workload.revision}")
        digest = digest_of(member)
        backup("archive")
    (root / "store").replace(data / "store")
    shutil.rmtree(root)
    _merge(data)
    last = max(workload.config_maps, key=lambda it: it.revision)
    return Prepared(
        entries=entries,
        etcd=etcds.version_in(etcd_dir),
        revision=revision,
        digest=digest,
        config_map=last.key.rpartition("/")[2],
        config_map_revision=last.revision,
    )


def _merge(data: Path) -> None:
    signing = Signing(signers=(signatures.SigningKey(data / "signing").public,), key=str(data / "signing"))
    store = SignedStore(DirectoryStore("store", data / "store"), signing)
    (span,) = layout.spans_of(layout.pieces_in(store.objects()))
    for end in range(_SHIPMENTS_PER_OBJECT, len(span.pieces), _SHIPMENTS_PER_OBJECT):
        upkeep.merge(store, span.pieces[end - _SHIPMENTS_PER_OBJECT : end])


def _append(wal_dir: Path, requests: Iterator[bytes]) -> None:
    """Add committed entries to a WAL of one segment, and cut segments where etcd would."""
    log = waldir.read_log(str(wal_dir))
    *_, last = waldir.records_of(str(wal_dir))
    term, index = log.last
    os.truncate(last.path, last.end)
    path, crc = Path(last.path), last.crc
    for sequence in itertools.count(1):
        with path.open("ab") as file:
            writer = writing.RecordWriter(file.write)
            writer.crc = crc
            if not file.tell():
                writer.write_record(scan.CRC, b"")
                writer.write_record(scan.METADATA, messages.encode_wal_metadata(log.member_id, log.cluster_id))
            while file.tell() < reading.SEGMENT_BYTES:
                batch = [*itertools.islice(requests, 100)]
                for request in batch:
                    index += 1
                    header = bytes_field(100, int_field(1, 1 << 62 | index))
                    entry = messages.Entry(messages.ENTRY_NORMAL, term, index, request + header)
                    writer.write_record(scan.ENTRY, messages.encode_entry(entry))
                state = messages.HardState(term, log.member_id, index)
                writer.write_record(scan.STATE, messages.encode_hard_state(state))
                if not batch:
                    file.truncate(max(file.tell(), reading.SEGMENT_BYTES))
                    return
        path, crc = wal_dir / f"{sequence:016x}-{index + 1:016x}.wal", writer.crc


class _Object:
    """A Kubernetes object, of which each update changes only the end."""

    def __init__(self, rng: Random, api_version: str, kind: str, path: str, fields: str, body: bytes = b"") -> None:
        namespace, _, name = path.rpartition("/")
        now, uid = int_field(1, int(time.time())), str(uuid.UUID(bytes=rng.randbytes(16), version=4))
        managed = _texts({1: "kubelet", 2: "Update", 3: api_version, 6: "FieldsV1"})
        managed += bytes_field(7, _texts({1: json.dumps({f"f:{field}": {} for field in fields.split()})}))
        metadata = _texts({1: name, 3: namespace, 5: uid}) + bytes_field(8, now) + bytes_field(17, managed)
        self.key, self.revision = f"/registry/{kind.lower()}s/{path}", 0
        self._type = b"k8s\0" + bytes_field(1, _texts({1: api_version, 2: kind}))
        self._body = bytes_field(1, metadata) + body
        self._key_field = _texts({1: self.key})
        self._compare = int_field(2, 2) + _texts({3: self.key})
        self._otherwise = bytes_field(3, bytes_field(1, self._key_field))

    def value(self, end: bytes = b"") -> bytes:
        return self._type + bytes_field(2, self._body + end) + b"\x1a\0\x22\0"

    def update(self, end: bytes, revision: int) -> bytes:
        """Return the API server's request: put the key if its revision is unchanged, or else read it."""
        compare = bytes_field(1, self._compare + int_field(6, self.revision))
        put = bytes_field(2, bytes_field(2, self._key_field + bytes_field(2, self.value(end))))
        self.revision = revision
        return bytes_field(6, compare + put + self._otherwise)


class _Workload:
    """Updates of which 80% renew a Lease of 0.5 kB, and 20% change a ConfigMap of 3 kB."""

    def __init__(self) -> None:
        self._rng = rng = Random(0)  # noqa: S311 - not a secret
        fields = "metadata labels annotations ownerReferences spec holderIdentity leaseDurationSeconds renewTime"
        fields += " acquireTime leaseTransitions preferredHolder strategy"
        self._leases = [
            _Object(rng, "coordination.k8s.io/v1", "Lease", f"kube-node-lease/node-{number}", fields)
            for number in range(_LEASES)
        ]
        self.config_maps = [
            _Object(rng, "v1", "ConfigMap", f"shop/settings-{number}", "data settings stamp", self._settings())
            for number in range(_CONFIG_MAPS)
        ]
        self.revision = 0

    def _settings(self) -> bytes:
        lines = (f"{'.'.join(self._rng.sample(_WORDS, 3))}: {self._rng.randbytes(5).hex()}\n" for _ in range(92))
        return bytes_field(2, _texts({1: "settings", 2: "".join(lines)}))

    def create_objects(self, gateway: Gateway) -> None:
        objects = [_Object(self._rng, "v1", "Namespace", "kube-system", "spec"), *self._leases, *self.config_maps]
        for start in range(0, len(objects), filler.PUTS_PER_TXN):
            batch = objects[start : start + filler.PUTS_PER_TXN]
            filler.put_all(gateway, ((it.key, it.value()) for it in batch))
            self.revision = gateway.revision()
            for created in batch:
                created.revision = self.revision

    def requests(self) -> Iterator[bytes]:
        compact_to, leases = self.revision, itertools.cycle(self._leases)
        holder = _texts({1: "kubelet"}) + int_field(2, 40)
        for number in itertools.count(1):
            if number % _COMPACT_EVERY == 0:  # the API server compacts to the revision of its previous compaction
                yield bytes_field(7, int_field(1, compact_to))
                compact_to = self.revision
                continue
            self.revision += 1
            if number % 5:
                seconds, microseconds = divmod(time.time_ns() // 1000, 10**6)
                renewed = bytes_field(4, int_field(1, seconds) + int_field(2, 1000 * microseconds))
                yield next(leases).update(bytes_field(2, holder + renewed), self.revision)
            else:
                stamp = _texts({1: "stamp", 2: f"r{self.revision}-{self._rng.randbytes(32).hex()}"})
                yield self._rng.choice(self.config_maps).update(bytes_field(2, stamp), self.revision)


def _texts(fields: dict[int, str]) -> bytes:
    return b"".join(bytes_field(number, text.encode()) for number, text in fields.items())
