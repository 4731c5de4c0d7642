"""The README at the top of every store. The tests run its commands."""

NAME = "README.md"
TITLE = "# etcd backups"
TEXT = (
    TITLE
    + """

requorum wrote these backups, and `requorum restore latest` restores the newest one.
You can also restore one with only `sha256sum`, `age`, `zstd` and `etcdutl`.

Each backup is a directory `CLUSTER/ID`. The ID starts with the time in UTC.

| File | Contents |
|---|---|
| `manifest.json` | Members, etcd version, revision and hashes. Without it, the backup is incomplete |
| `snapshot.db.zst` | The etcd snapshot. It contains every Secret of the cluster |
| `config.tar.zst` | Each member's etcd configuration, with passwords removed |
| `secrets.tar.zst.age` | Certificates, keys and the EncryptionConfiguration, if they were requested |
| `SHA256SUMS` | The checksums of the stored files |
| `verified-*.json` | The result of each check. Prefer `"method": "restore"` with `"passed": true` |
| `arrived-*` | In a copy from another store: when that store received the backup |
| `*.sig` | The SSH signature of the file whose name it starts with, if signing is set up |
| `pinned` | If it exists, requorum does not delete the backup |

The name of an encrypted file ends in `.age`.

Anyone who can write to this store can change these instructions. To check a signature, follow
the page "Signatures" in requorum's manual, with a public key that you kept elsewhere.

`CLUSTER/wal`, if it exists, is the WAL archive: the writes since the backups, always encrypted.
Each of its directories continues the backup whose ID starts its name. A file's name has its
first and last raft index, and ends with the time before which it has every write. A file is a
series of shipments in the format `requorum/WalShipment/v1`: a line of JSON, then `size` bytes of
raft entries (zstd, then age), then a line with the SHA-256 of both. Only requorum replays them.
The steps below restore a backup without them.

`CLUSTER/timelines` records each restore, rebuild, rollback and wipe, in the format
`requorum/Timeline/v1`. A manifest's `timeline` starts the names of its records. If one of those
is a `rollback`, the cluster gave up that backup's data. Keep these files, and copy them too.

## Restore without requorum

Copy the backup's directory out of the store, and work in the copy. Stop if a command fails.

### 1. Check the files

```sh
umask 077
test -f manifest.json && sha256sum -c SHA256SUMS
```

### 2. Decrypt them

Skip this step if no name ends in `.age`. Set `KEY` to the path of the private key.

```sh
for file in *.age; do age -d -i "${KEY:?}" -o "${file%.age}" "$file"; done
```

### 3. Decompress them

```sh
zstd -d *.zst
```

### 4. Stop the cluster

Stop every Kubernetes API server, and etcd on **every** member. Keep them from restarting.
Rename each member's data dir, and its WAL dir if it has a separate one. Do not delete them:
they may contain writes that are newer than the backup.

### 5. Restore each member

Copy the same `snapshot.db` to every member. Use the `etcdutl` of the `etcd_version` in the
manifest; before etcd 3.6, `etcdctl` takes the same arguments. Set these variables, whose values are in
`manifest.json` and `config.tar`:

| Variable | Value |
|---|---|
| `NAME`, `PEER_URL`, `DATA_DIR` | This member's name, peer URL and data dir |
| `MEMBERS` | `NAME=PEER_URL` for every member, separated by commas |
| `TOKEN` | A cluster token that was never used before, the same on every member |

```sh
etcdutl snapshot restore snapshot.db --name "${NAME:?}" --data-dir "${DATA_DIR:?}" \\
  --initial-advertise-peer-urls "${PEER_URL:?}" --initial-cluster "${MEMBERS:?}" \\
  --initial-cluster-token "${TOKEN:?}" --bump-revision 1000000000 --mark-compacted
```

Add `--wal-dir` for a separate WAL dir. The last two options make Kubernetes refresh its caches.
Before etcdutl 3.5.10, omit them, and restart every Kubernetes component afterward.

### 6. Start the cluster

Give the new directories the same owner as the old ones. Start etcd on every member, and then
the API servers. Their EncryptionConfiguration must have the `encryption_keys` in the manifest.
Finally, delete the decrypted files and every copy of `snapshot.db`.
"""
)
