"""Compare the hosts' certificates and keys with those in the stored backups, and list the files to put back."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath
from urllib.parse import urlsplit

from requorum.backups.host_archive import Saved, entry_name
from requorum.backups.manifest import BackupHost, Manifest
from requorum.datafiles.files import DataFiles
from requorum.deployments import key_paths
from requorum.errors import RequorumError, UsageError
from requorum.evidence.key_files import HostKeys, KeyFile
from requorum.evidence.model import HostEvidence, MemberEvidence, Survey
from requorum.evidence.store_search import StoreSearch
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files as host_files
from requorum.hosts.system import net
from requorum.hosts.system.ownership import Owner
from requorum.procedures import key_files
from requorum.procedures.key_files import Repairs
from requorum.reasons import Reason
from requorum.survey.member import key_facts
from requorum.survey.snapshots.disks import Disks
from requorum.survey.snapshots.stored import StoredBackups


@dataclass(frozen=True, slots=True)
class _Origin:
    """The host in a backup whose files are used. Unless they are the target's ``own``, it gets only those it needs."""

    manifest: Manifest
    host: BackupHost
    own: bool

    @property
    def backup(self) -> str:
        return f"{self.manifest.cluster}/{self.manifest.id}"


@dataclass(frozen=True, slots=True)
class _Host:
    """A host, with the entries that a backup has for it, by path."""

    keys: HostKeys
    member: MemberEvidence | None
    name_in_backup: str = ""
    entries: dict[str, Saved] | None = None


def find(
    files: DataFiles,
    survey: Survey,
    search: StoreSearch,
    without: Collection[str],
    *,
    restored: str = "",
    replace_roots: bool = False,
) -> Repairs:
    """Plan the repairs. Nothing is put back without a private key, or on the hosts of the members in ``without``.

    ``restored`` is the ``NAME/ID`` of the backup that a restore uses. Its files come first, and then the newest.
    Raises Refused if a member would be left without usable certificates.
    """
    members = {member.host: member for member in survey.members}
    skipped = {member.host for member in survey.members if member.name in without}
    reachable = [host for host in survey.hosts if not host.unreachable and host.name not in skipped]
    hosts = parallel_map(
        lambda host: _read_host(files, host, members.get(host.name)), reachable if files.identities else []
    )
    hosts = [host for host in hosts if host.keys.paths.needed]
    in_need = [host for host in hosts if key_files.lacking(host.keys)]
    if not restored and any(map(_may_be_serving, in_need)):
        return Repairs()  # without its certificates, nothing shows whether it has a leader
    manifests = (
        _manifests(files, survey, search, restored, every=bool(in_need)) if in_need or (restored and hosts) else []
    )
    if not manifests:
        if replace_roots:
            hint = "name a stored backup that was taken with `include_secrets`, and add `--identity FILE`"
            raise UsageError("--replace-keys found no keys to compare", changed="nothing was changed", hint=hint)
        return Repairs()
    try:
        hosts = [_with_saved(files, host, _origins(host, manifests)) for host in hosts]
    except RequorumError as err:
        if in_need or replace_roots:
            raise
        return Repairs(
            warnings=(Reason(code="keys-not-compared", text=f"the hosts' keys were not checked: {err.message}"),)
        )
    choice = key_files.choose([host.keys for host in hosts], restoring=bool(restored), replace_roots=replace_roots)
    chosen = [file for host in hosts for file in _files(files.host(host.keys.host), host, choice.paths[host.keys.host])]
    return Repairs(tuple({(file.host, file.path): file for file in chosen}.values()), choice.warnings)


def _may_be_serving(host: _Host) -> bool:
    member = host.member
    return (
        member is not None and member.known_process is not None and member.known_process.running and not member.status
    )


def _read_host(files: DataFiles, host: HostEvidence, member: MemberEvidence | None) -> _Host:
    connection, config = files.host(host.name), member.known_config if member else None
    paths = key_paths.find(connection, config)
    if paths.root:  # the run does not stop this API server, and its paths may be a container's
        paths = key_paths.KeyPaths(etcd=paths.etcd, ca_keys=paths.ca_keys)
    keys = HostKeys(
        host=host.name,
        clock=connection.call(net.read_clock),
        paths=paths,
        present=key_facts.read(connection, paths.needed),
        served=config.certificates if config else (),
        addresses=_addresses(config.peer_urls if config else ()),
    )
    return _Host(keys, member)


def _addresses(urls: Sequence[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(filter(None, (urlsplit(url).hostname for url in urls))))


def _manifests(files: DataFiles, survey: Survey, search: StoreSearch, restored: str, *, every: bool) -> list[Manifest]:
    """Return the cluster's backups that have keys, in order of preference. Only ``every`` reads all their manifests."""
    listed = StoredBackups(search, files)
    if every:
        listed.stores.load_with_secrets(search.name)
        listed = StoredBackups(search, files)
    named = [backup for backup in listed.backups if f"{search.name}/{backup.id}" == restored]
    ours = (named if restored else listed.owned(Disks.of(survey.members)))[:1]
    same = [backup for backup in listed.backups if ours and backup.manifest.same_cluster(ours[0].manifest)]
    return [backup.manifest for backup in (*named, *same) if backup.manifest.has_secrets]


def _origins(host: _Host, manifests: Sequence[Manifest]) -> list[_Origin]:
    """Rank the saved hosts: the host itself before a similar one, and a complete copy before an incomplete one."""
    config = host.member.known_config if host.member else None
    origins = []
    for manifest in manifests:
        same_urls = [item.name for item in manifest.members if config and set(item.peer_urls) & set(config.peer_urls)]
        names = same_urls or ([config.name] if config else [])
        for saved in manifest.saved_hosts:
            own = saved.member in names or (saved.name == host.keys.host and not same_urls)
            origins.append(_Origin(manifest, saved, own))
    has_member = host.member is not None
    return sorted(origins, key=lambda it: (not it.own, not it.host.complete, bool(it.host.member) != has_member))


def _with_saved(files: DataFiles, host: _Host, origins: Sequence[_Origin]) -> _Host:
    """Add the files of the first origin that can be opened. Raises the first error if none can."""
    failures = []
    for origin in origins[:3]:
        try:
            archive = files.secrets(origin.backup)
        except RequorumError as err:
            failures.append(err)
            continue
        prefix, paths = entry_name(origin.host.name, "/"), host.keys.paths
        entries = {name[len(prefix) - 1 :]: saved for name, saved in archive.items() if name.startswith(prefix)}
        saved = key_facts.parse_all(
            {path: item.raw for path, item in entries.items() if item.raw is not None and paths.allows(path)}
        )
        saved = {path: facts for path, facts in saved.items() if origin.own or path in paths.needed}
        old_urls = [
            url for item in origin.manifest.members if item.name == origin.host.member for url in item.peer_urls
        ]
        present = host.keys.present | key_facts.read(files.host(host.keys.host), saved.keys() - set(paths.needed))
        keys = replace(
            host.keys, backup=origin.backup, saved=saved, present=present, old_addresses=_addresses(old_urls)
        )
        return _Host(keys, host.member, origin.host.name, entries)
    if failures:
        raise failures[0]
    return host


def _files(connection: Connection, host: _Host, paths: Sequence[str]) -> Iterator[KeyFile]:
    """Yield the files to write, each after its missing directories. A link, even a dangling one, is followed."""
    keys, entries = host.keys, host.entries or {}
    checked = set()
    for path in paths:
        target = connection.call(host_files.resolve, Path(path))
        saved_parents = dict(zip(target.parents, PurePosixPath(path).parents, strict=False))
        for directory in reversed([parent for parent in target.parents if parent not in checked]):
            checked.add(directory)
            if not connection.call(host_files.check_exists, directory):
                saved = entries.get(str(saved_parents.get(directory)))
                owner = saved.owner if saved and saved.owner else Owner(mode=0o755)
                yield KeyFile(host=keys.host, path=str(directory), owner=owner)
        yield KeyFile(
            host=keys.host,
            path=str(target),
            owner=entries[path].owner or _likely_owner(host, path),
            backup=keys.backup,
            entry=entry_name(host.name_in_backup, path),
            sha256=keys.saved[path].sha256,
            replaces=path in keys.present,
        )


def _likely_owner(host: _Host, path: str) -> Owner:
    """Return the owner of a file from a backup that records none: etcd's user for its own files, and otherwise root."""
    deployment = host.member.known_deployment if host.member else None
    user = deployment.user if deployment and path in host.keys.paths.etcd else ""
    return Owner(user=user, mode=0o644 if host.keys.saved[path].kind in ("ca", "certificate") else 0o600)
