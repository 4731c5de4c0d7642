"""Find the keys that Kubernetes encrypted a snapshot's values with, and check that the API servers still have them.

A key is identified as PROVIDER:NAME. Only names leave the hosts, so a key replaced under the same name goes unnoticed.
"""

import re
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.messages.phrases import join_names
from requorum.base.messages.reasons import Reason
from requorum.base.shell import shell_scripts
from requorum.deployments import key_paths
from requorum.deployments.controlplane import programs
from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.bolt.tree import Tree
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import decode_key_value
from requorum.etcd.protowire import WireError
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands
from requorum.operations.hosts import ClusterAccess

MAX_NAMES = 100
MAX_TRACKED_VALUES = 200_000
"""A limit on memory use. Further values count as live even if they were overwritten since the last compaction."""
_PREFIX = re.compile(rb"k8s:enc:(aescbc|aesgcm|secretbox|kms):v\d:([^:\x00-\x1f]{1,253}):")
_FLAG = "encryption-provider-config"


def keys_in(snapshot: Path) -> tuple[str, ...] | None:
    """Return the keys that a snapshot's live values are encrypted with, or None if they cannot be determined."""
    live: dict[int, str] = {}
    names: dict[bytes, str] = {}
    counts: Counter[str] = Counter()
    try:
        with Bolt(str(snapshot)) as bolt:
            tree, bucket = Tree(bolt), bolt.bucket(b"key")
            for leaves in tree.leaves(bucket) if bucket else ():
                for _, start, end in leaves.items if live or b"k8s:enc:" in leaves.data else ():
                    record = decode_key_value(leaves.data[start:end])
                    if previous := live.pop(hash(record.key), ""):
                        counts[previous] -= 1
                    if match := _PREFIX.match(record.value):
                        name = names.setdefault(match[0], b":".join(match.groups()).decode(errors="replace"))
                        counts[name] += 1
                        if len(live) < MAX_TRACKED_VALUES:
                            live[hash(record.key)] = name
                if len(names) > MAX_NAMES:
                    return None
    except (EtcdFileError, BadPage, WireError):
        return None
    return None if tree.damage else tuple(sorted(+counts))


def find_configuration(host: Connection) -> tuple[str, str] | None:
    """Return the path of the API server's EncryptionConfiguration, and the path at which the host can read it.

    Both are empty if the API server has none. The result is None if the host has no API server.
    """
    if process := programs.find_process(host, programs.API_SERVER):
        path = programs.Launch(argv=process.words).flag(_FLAG)
        return path, path and f"/proc/{process.pid}/{'root' if path.startswith('/') else 'cwd'}/{path}"
    for program, launch in key_paths.read_launches(host)[0]:
        if program == programs.API_SERVER and programs.is_api_server(launch):
            if launch.problem:
                raise RequorumError(launch.problem)
            return launch.flag(_FLAG), launch.host_path(launch.flag(_FLAG)) or launch.flag(_FLAG)
    return None


def configured_keys(host: Connection, path: str) -> set[str]:
    """Return the keys in an EncryptionConfiguration. Raises ProgramError or RequorumError if they cannot be listed."""
    script = shell_scripts.load("features/backups/commands/scripts/list_encryption_keys.sh")
    keys, provider = set(), ""
    for line in host.call(commands.run, ["sh", "-c", script, "sh", path], seconds=30).out.splitlines():
        field, _, value = (part.strip() for part in line.partition(":"))
        if field == "name" and value[:1] in "*&!|>":
            raise RequorumError(
                "cannot list the file's keys, because it uses a YAML alias, or a name has an anchor or a tag "
                "or spans several lines"
            )
        if field == "name":
            keys.add(f"{provider}:{value}")
        else:
            provider = field
    return keys


def check_hosts(needed: Sequence[str] | None, access: ClusterAccess) -> tuple[Reason, ...]:
    """Return a warning for each key in ``needed`` that an API server lacks, and for each host that cannot be checked."""
    if not needed:
        return ()

    def read(name: str) -> set[str] | Reason | None:
        try:
            if (paths := find_configuration(access.connections[name])) is None:
                return None
            return configured_keys(access.connections[name], paths[1]) if paths[1] else set()
        except (RequorumError, commands.ProgramError, OSError) as err:
            text = f"cannot check that {name} still has the keys that Secrets are encrypted with: {err}"
            return Reason(code="encryption-keys-not-checked", subject=name, text=text)

    names = [host.name for host in access.inventory.hosts]
    found = dict(zip(names, parallel_map(read, names), strict=True))
    if all(keys is None for keys in found.values()):
        access.where.tell(
            "note: no API server was found on the hosts, so the Secrets' encryption keys were not checked"
        )
    warnings = [result for result in found.values() if isinstance(result, Reason)]
    for key in needed:
        if lacking := [name for name, keys in found.items() if isinstance(keys, set) and key not in keys]:
            text = (
                f"the backup has values encrypted with the key {key}, which is not in the EncryptionConfiguration on "
                f"{join_names(lacking)}; after a restore, Kubernetes cannot read them until you add that key"
            )
            warnings.append(Reason(code="encryption-key-missing", subject=key, text=text))
    return tuple(warnings)
