"""Give salvaged snapshots to bbolt, etcdutl and etcd, and repair the same dbs with ``bbolt surgery``."""

import base64
import contextlib
import json
import os
import shutil
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

from lab.programs import LabError, run
from lab.tools import bbolt
from requorum.base.runtime.polling import attempts
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, RequestFailed, b64
from tests.damage import rawdisk
from tests.features.salvage.campaign import contents
from tests.features.salvage.campaign.scenes import Scene
from tests.features.salvage.campaign.stores import LOGIN

LOGIN_FAILED = "authentication failed"


def rejection(snapshot: Path, etcd_dir: Path, work: Path) -> str:
    """Return why a tool rejects the snapshot, or "" if etcd serves exactly its keys and accepts a write."""
    (member,) = cluster.write_configs(work, 1, etcd_dir, "salvaged")
    with member.config.open("a") as config:
        config.write("heartbeat-interval: 2\nelection-timeout: 10\n")
    flags = ["--name=m1", f"--initial-cluster=m1={member.peer_url}", f"--initial-advertise-peer-urls={member.peer_url}"]
    log = work / "etcd.log"
    try:
        run([bbolt.binary(), "check", snapshot])
        run([etcd_dir / "etcdutl", "snapshot", "restore", snapshot, "--data-dir", member.data_dir, *flags])
        with log.open("wb") as output:
            argv = [etcd_dir / "etcd", "--config-file", member.config]
            process = subprocess.Popen(argv, stdout=output, stderr=output, env={"PATH": os.defpath, "GOMAXPROCS": "1"})
        try:
            with contextlib.closing(Gateway(member.client_url, 20)) as gateway:
                if not _starts(process, gateway):
                    return f"etcd did not start: {log.read_text(errors='replace')[-600:]}"
                return _compare(snapshot, gateway, [etcd_dir / "etcdctl", "--endpoints", member.client_url, LOGIN])
        finally:
            cluster.kill_at_once([process])
    except (LabError, RequestFailed) as err:
        return str(err)[:1200]
    finally:
        shutil.rmtree(member.data_dir, ignore_errors=True)


def _starts(process: subprocess.Popen, gateway: Gateway) -> bool:
    for _ in attempts(30, 0.02):
        if process.poll() is not None:
            break
        try:
            gateway.revision()
        except RequestFailed as err:
            if "user name is empty" not in str(err):
                continue
        return True
    return False


def _compare(snapshot: Path, gateway: Gateway, etcdctl: list) -> str:
    db = contents.buckets(snapshot)
    if contents.auth_enabled(db):
        response = json.loads(run([*etcdctl, "get", "", "--from-key", "-w", "json"]).stdout)
        run([*etcdctl, "put", "/probe", "x"])
    else:
        response = gateway.call("/v3/kv/range", {"key": b64("\0"), "range_end": b64("\0")})
        gateway.call("/v3/kv/put", {"key": b64("/probe")})
    served = {base64.b64decode(kv["key"]): base64.b64decode(kv.get("value", "")) for kv in response.get("kvs", [])}
    revision = contents.revision(db)
    held = {
        name: contents.field(db["key"][key], contents.VALUE) for name, key in contents.live(db["key"], revision).items()
    }
    if int(response["header"]["revision"]) != revision:
        return f"etcd starts at revision {response['header']['revision']} instead of {revision}"
    return "" if served == held else f"etcd serves {len(served)} keys that differ from the snapshot's {len(held)}"


def surgery(scene: Scene, work: Path) -> int:
    """Return the most original records in a db that passes ``bbolt check`` after surgery.

    This tries the trees of both meta pages, with and without clearing their damaged pages. Surgery needs valid meta
    pages and page headers, so it gets those from the original, which also shows the damaged pages.
    """
    work.mkdir()

    def operate(source: Path, *args: str) -> Path:
        target = work / f"{len([*work.iterdir()])}.db"
        result = run([bbolt.binary(), "surgery", *args, source, "--output", target], check=False)
        return source if result.returncode else target

    def repairs(original: rawdisk.Pages) -> Iterator[Path]:
        roles, size, prepared = contents.layout(original), original.size, work / f"root-{original.root}.db"
        raw = bytearray(scene.db.read_bytes().ljust(len(original.raw), b"\0"))
        raw[: 2 * size], damaged = original.raw[: 2 * size], {}
        for page in [original.root, *roles.get("leaf", []), *roles.get("branch", []), *roles.get("small bucket", [])]:
            start = page * size
            end = start + (1 + struct.unpack_from("<I", original.raw, start + 12)[0]) * size
            raw[start : start + 16] = original.raw[start : start + 16]
            if raw[start:end] != original.raw[start:end] and page != original.root:
                damaged[page] = slice(start, end)
        prepared.write_bytes(raw)
        yield operate(prepared, "freelist", "abandon")
        for span in damaged.values():  # clear-page cannot clear a malformed page
            raw[span] = original.raw[span]
        prepared.write_bytes(raw)
        path = operate(prepared, "freelist", "abandon")
        for page in damaged:
            path = operate(path, "clear-page", f"--pageId={page}")
        yield path

    truth, best, candidates = contents.buckets(scene.original)["key"], 0, set()
    for path in (scene.original, operate(scene.original, "revert-meta-page")):
        # An unfinished commit may have reused the older tree's pages.
        with contextlib.suppress(rawdisk.Unreadable, OverflowError, struct.error):
            contents.buckets(path)
            candidates.update(repairs(rawdisk.open_db(path)))
    for path in candidates:
        with contextlib.suppress(rawdisk.Unreadable, LabError):
            count = len(contents.buckets(path)["key"].items() & truth.items())
            run([bbolt.binary(), "check", path], seconds=10)
            best = max(best, count)
    return best
