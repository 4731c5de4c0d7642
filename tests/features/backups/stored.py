"""Write small backups with chosen times and revisions."""

import datetime
import hashlib
import os
import time
from pathlib import Path

import msgspec

from requorum.base.serialization.times import timestamp
from requorum.features.backups import catalog
from requorum.features.backups.stores.base import StoredObject
from requorum.features.backups.stores.directory import DirectoryStore
from requorum.features.backups.timelines.history import read_history
from requorum.features.backups.timelines.listing import Listing
from requorum.reports.backup_manifest import BackupFile, BackupMember, Manifest, Verification

DAY = 86400
NOW = time.time() // DAY * DAY - 600
"""Shortly before the last midnight."""
DATA, SNAPSHOT = b"snapshot", "snapshot.db.zst"
DIGEST = hashlib.sha256(DATA).hexdigest()


def manifest(age, revision=None, *, url="https://a:2380", **fields):
    """Return a manifest that is dated ``age`` days before NOW. By default, its revision fits that date."""
    moment = datetime.datetime.fromtimestamp(round(NOW - age * DAY), datetime.UTC)
    revision = revision or round((20000 - age) * DAY)
    file = BackupFile(role="snapshot", name=SNAPSHOT, size=len(DATA), sha256=DIGEST, plain_size=9, plain_sha256=DIGEST)
    defaults = {"cluster": "demo", "cluster_id": "c1", "index": revision, "term": 2, "keys": 500}
    return Manifest(
        id=f"{moment:%Y%m%dT%H%M%SZ}-{revision % (1 << 24):06x}",
        members=(BackupMember(name="m1", id="a1", peer_urls=(url,)),),
        etcd_version="3.5.21",
        revision=revision,
        time=moment.isoformat(),
        files=(file,),
        **defaults | fields,
    )


def check(of, **fields):
    defaults = {"time": of.time, "method": "restore", "subject": "spool", "passed": True}
    return Verification(seconds=41.2, plain_sha256=DIGEST, **defaults | fields)


def in_memory(of, state="verified", stored=None):
    """Return a loaded backup, which the store received ``stored`` days before NOW."""
    modified = timestamp(of.time) if stored is None else NOW - stored * DAY
    objects = {catalog.MANIFEST: StoredObject(key="", size=1, modified=modified)}
    return catalog.StoredBackup(
        entry=catalog.Entry(store=None, cluster=of.cluster, id=of.id, objects=objects),
        manifest=of,
        verifications=() if state == "unverified" else (check(of),),
        problem="damaged" if state == "damaged" else "",
    )


def files_of(of):
    return {
        SNAPSHOT: DATA,
        f"verified-{of.id}.json": msgspec.json.encode(check(of)),
        catalog.MANIFEST: msgspec.json.encode(of),
    }


def upload(store, of):
    for name, content in files_of(of).items():
        store.put(f"{of.cluster}/{of.id}/{name}", [content])
    return of.id


def write(store, age, revision=None, *, without=(), **fields):
    """Write a backup to a directory store, as if at its own date, and return its directory."""
    of = manifest(age, revision, **fields)
    directory = Path(store.url, of.cluster, of.id)
    directory.mkdir(parents=True)
    for name, content in files_of(of).items():
        if not name.startswith(without):
            (directory / name).write_bytes(content)
            os.utime(directory / name, (timestamp(of.time),) * 2)
    return directory


def loaded(store):
    return catalog.load_all(catalog.list_entries(store, "demo"))


def contents(store):
    return {item.key: b"".join(store.get(item.key)) for item in store.objects()}


def ids(store):
    return [entry.id for entry in catalog.list_entries(store, "demo")]


def directory_store(path):
    return DirectoryStore(str(path), path)


def history_of(copies, now=None):
    return read_history([Listing(loaded=dict(enumerate(copies)))], now=now)
