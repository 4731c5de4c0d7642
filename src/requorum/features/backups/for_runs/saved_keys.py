"""Compare the hosts' certificates and keys with those in the stored backups, and list the files to put back."""

import contextlib
import functools
import stat
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath
from urllib.parse import urlsplit

from requorum.base.errors import RequorumError, UsageError
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.reasons import Reason
from requorum.deployments import key_paths
from requorum.features.backups.host_archive import Saved, entry_name
from requorum.features.backups.reading.stored import StoredBackups
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files as host_files
from requorum.hosts.system import net, ownership
from requorum.hosts.system.commands import ProgramError
from requorum.hosts.system.ownership import Owner
from requorum.operations.support import key_owners
from requorum.plans import key_files
from requorum.plans.key_files import Repairs
from requorum.reports.backup_manifest import BackupHost, Manifest
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence.key_files import HostKeys, KeyFacts, KeyFile
from requorum.survey.evidence.model import MemberEvidence, Survey
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.member import key_facts
from requorum.survey.snapshots.disks import Disks

_MAX_FAILURES = 3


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
    """A host, and the entries that the backups have for it, by path."""

    keys: HostKeys
    member: MemberEvidence | None
    entries: Mapping[str, tuple[_Origin, Saved]] = field(default_factory=dict)


def find(
    files: DataFiles,
    survey: Survey,
    search: StoreSearch,
    without: Collection[str],
    *,
    restoring: bool = False,
    restored: str = "",
    replace_roots: bool = False,
) -> Repairs:
    """Plan the repairs. The hosts of the members in ``without`` are left alone.

    ``restored`` is the ``NAME/ID`` of the stored backup that a restore uses, if any. Its files come first, and then the
    newest.
    Raises Refused if a member would be left without usable certificates. A fault that affects only Kubernetes causes a
    warning, because it must not hold up etcd's recovery.
    """
    skipped = _skipped_hosts(survey, without)
    hosts, unread = _read_hosts(files, survey, skipped)
    if replace_roots:  # a skipped host keeps its old CAs, so the operator must be told
        unread |= skipped

    manifests = _manifests_to_compare(files, survey, search, hosts, restored, replace_roots=replace_roots)
    if not manifests:
        if replace_roots:
            hint: str | Hint = "name a stored backup that was taken with `include_secrets`, or add `--store URL`"
            hint = join_hints([*(problem.advice for problem in _not_compared(unread)), hint])
            raise UsageError("--replace-keys found no keys to compare", changed="nothing was changed", hint=hint)
        # A host that was not read may be the only one that has lost its keys.
        if unread and _manifests(files, survey, search, restored, every=True):
            return Repairs(problems=_not_compared(unread))
        return Repairs()

    # A cluster that lost its certificates may still be serving. Only a restore is meant to stop such a cluster.
    if not restoring and (running := _running_without_keys(hosts)):
        why = "etcd is running there, and may have a leader"
        return Repairs(problems=_not_compared(dict.fromkeys(running, why) | unread))

    try:
        hosts = _with_same_roots(files, [_with_saved(files, host, manifests) for host in hosts], manifests)
    except RequorumError as err:
        if replace_roots or any(map(_lacks_etcd_keys, hosts)):
            raise
        # etcd has its own files, so a backup that cannot be opened must not hold up its recovery.
        return Repairs(problems=_not_compared({"the hosts": err.message} | unread))

    choice = key_files.choose([host.keys for host in hosts], restoring=restoring, replace_roots=replace_roots)
    written = _files_to_write(files, hosts, choice.paths)
    return Repairs(written.files, (*choice.warnings, *written.problems, *_not_compared(unread)))


def _skipped_hosts(survey: Survey, without: Collection[str]) -> dict[str, str]:
    """Map each host that is left alone to the reason."""
    unreachable = {host.name: "it is unreachable" for host in survey.hosts if host.unreachable}
    excluded = {member.host: "it is excluded" for member in survey.members if member.name in without}
    return unreachable | excluded


def _read_hosts(files: DataFiles, survey: Survey, skipped: Collection[str]) -> tuple[list[_Host], dict[str, str]]:
    """Return the hosts that use certificates or keys, and the error of each host that could not be read."""
    members = {member.host: member for member in survey.members}
    names = [host.name for host in survey.hosts if host.name not in skipped]
    read = dict(zip(names, parallel_map(lambda name: _read_host(files, name, members.get(name)), names), strict=True))
    hosts: list[_Host] = []
    unread: dict[str, str] = {}
    for name, result in read.items():
        if isinstance(result, str):
            unread[name] = result
        elif result.keys.paths.needed:
            hosts.append(result)
    return hosts, unread


def _manifests_to_compare(
    files: DataFiles, survey: Survey, search: StoreSearch, hosts: Sequence[_Host], restored: str, *, replace_roots: bool
) -> list[Manifest]:
    """Return the backups whose keys matter to ``hosts``, in order of preference. If none can, no store is read."""
    if not hosts:
        return []
    if any(key_files.lacking(host.keys) for host in hosts):  # any backup may hold the last copy of a lost file
        return _manifests(files, survey, search, restored, every=True)
    if restored or replace_roots:  # no file is lost, but the hosts' keys may differ from the backup's
        return _manifests(files, survey, search, restored, every=not restored)
    return []


def _running_without_keys(hosts: Sequence[_Host]) -> list[str]:
    return sorted(host.keys.host for host in hosts if key_files.lacking(host.keys) and _may_be_serving(host))


def _lacks_etcd_keys(host: _Host) -> bool:
    return not set(key_files.lacking(host.keys)).isdisjoint(host.keys.paths.etcd)


def _files_to_write(files: DataFiles, hosts: Sequence[_Host], paths: Mapping[str, Sequence[str]]) -> Repairs:
    """Return the files and directories for each host's ``paths``. Each appears once, even if several links lead to it."""
    written: list[KeyFile] = []
    warnings: list[Reason] = []
    for host in hosts:
        name = host.keys.host
        refused: dict[str, Owner] = {}
        planned = {file.path: file for file in _files(files.host(name), host, paths[name], refused)}
        written += planned.values()
        warnings += key_owners.warnings(host.keys, planned.values(), refused)
    return Repairs(tuple(written), tuple(warnings))


def _not_compared(reasons: Mapping[str, str]) -> tuple[Reason, ...]:
    return tuple(
        Reason(code="keys-not-compared", subject=name, text=f"the keys on {name} are left as they are: {why}")
        for name, why in reasons.items()
    )


def _may_be_serving(host: _Host) -> bool:
    """Return whether etcd runs, but cannot be asked. Without its certificates, nothing shows whether it has a leader."""
    process = host.member.known_process if host.member else None
    return host.member is not None and process is not None and process.running and not host.member.known_live


def _read_host(files: DataFiles, name: str, member: MemberEvidence | None) -> _Host | str:
    """Return a host's needed files, or why they cannot be read."""
    connection, config = files.host(name), member.known_config if member else None
    try:
        paths = key_paths.find(connection, config)
        if paths.root:  # the run does not stop this API server, and its paths may be a container's
            trusted = tuple((setting, path) for setting, path in paths.trusted if path in paths.etcd)
            paths = key_paths.KeyPaths(etcd=paths.etcd, ca_keys=paths.ca_keys, root=paths.root, trusted=trusted)
        keys = HostKeys(
            host=name,
            clock=connection.call(net.read_clock),
            paths=paths,
            present=key_facts.read(connection, (*paths.needed, *paths.ca_keys)),
            served=config.certificates if config else (),
            addresses=_addresses(config.peer_urls if config else ()),
        )
    except (RequorumError, ProgramError, OSError) as err:
        return str(err).removeprefix(f"{name}: ")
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
    same = [backup for backup in listed.backups if ours and listed.history.same_cluster(backup, ours[0])]
    others = [backup for backup in same if backup not in named]
    return [backup.manifest for backup in (*named, *others) if backup.manifest.has_secrets]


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
        if manifest.hosts is None:  # such a manifest names only the members that were running
            origins.append(_Origin(manifest, BackupHost(name=host.keys.host, complete=False), own=True))
    has_member = host.member is not None
    return sorted(origins, key=lambda it: (not it.own, not it.host.complete, bool(it.host.member) != has_member))


def _entries(files: DataFiles, origin: _Origin, host: _Host) -> dict[str, tuple[_Origin, Saved]]:
    """Return an origin's directories, and those of its files that may be written on ``host``."""
    prefix = entry_name(origin.host.name, "/")
    entries = {
        name[len(prefix) - 1 :]: it for name, it in files.secrets(origin.backup).items() if name.startswith(prefix)
    }
    return {path: (origin, it) for path, it in entries.items() if it.raw is None or host.keys.paths.allows(path)}


def _with_entries(files: DataFiles, host: _Host, entries: Mapping[str, tuple[_Origin, Saved]]) -> _Host:
    saved = key_facts.parse_all({path: item.raw for path, (_, item) in entries.items() if item.raw is not None})
    present = host.keys.present | key_facts.read(files.host(host.keys.host), saved.keys() - host.keys.present.keys())
    return _Host(replace(host.keys, saved=saved, present=present), host.member, entries)


def _with_saved(files: DataFiles, host: _Host, manifests: Sequence[Manifest]) -> _Host:
    """Add the files of the best origin that has any. If their certificates have expired, try the host's next copy."""
    copies = _saved_copies(files, host, manifests)
    best, _ = next(copies, (host, False))
    if key_files.needs_expired(best.keys):
        with contextlib.suppress(RequorumError):
            renewed, own = next(copies, (best, False))
            if own and not key_files.needs_expired(renewed.keys):
                return renewed
    return best


def _saved_copies(files: DataFiles, host: _Host, manifests: Sequence[Manifest]) -> Iterator[tuple[_Host, bool]]:
    """Yield the host with each origin's files, and whether they are its own. In the end, raise the first error."""
    failures: list[RequorumError] = []
    for origin in _origins(host, manifests):
        try:
            entries = _entries(files, origin, host)
        except RequorumError as err:
            if len(failures := [*failures, err]) == _MAX_FAILURES:
                break
            continue
        entries = {
            path: it
            for path, it in entries.items()
            if origin.own or it[1].raw is None or path in host.keys.paths.needed
        }
        if any(item.raw for _, item in entries.values()):
            urls = [
                url for item in origin.manifest.members if item.name == origin.host.member for url in item.peer_urls
            ]
            keys = replace(host.keys, backup=origin.backup, old_addresses=_addresses(urls))
            yield _with_entries(files, replace(host, keys=keys), entries), origin.own
    if failures:
        raise failures[0]


def _with_same_roots(files: DataFiles, hosts: Sequence[_Host], manifests: Sequence[Manifest]) -> list[_Host]:
    """Give every host the trust roots of the most preferred backup. Its own copy may be from before a rotation."""
    used = {f"{manifests[0].cluster}/{manifests[0].id}", *(host.keys.backup for host in hosts)}
    rank = [*dict.fromkeys(f"{manifest.cluster}/{manifest.id}" for manifest in manifests)]
    result = []
    for host in hosts:
        better = used.intersection(rank[: rank.index(host.keys.backup)]) if host.keys.backup else set()
        origins = [origin for origin in _origins(host, manifests) if origin.backup in better]
        newer: dict[str, tuple[_Origin, Saved]] = {}
        for origin in sorted(origins, key=lambda origin: rank.index(origin.backup)):
            newer = _entries(files, origin, host) | newer
        roots = {
            path: newer[path]
            for path in key_files.root_paths(host.keys)
            if path in newer and _is_rotated(host.keys.saved[path], key_facts.parse(path, newer[path][1].raw or b""))
        }
        updated = _with_entries(files, host, {**host.entries, **roots}) if roots else host
        # What a superseded CA issued is of no use. The newer backup may have the same certificate from the new CA.
        stale = {
            old.keys[0] for path, old in host.keys.saved.items() if old.issuer and not updated.keys.saved[path].issuer
        }
        paths = {path for path, old in host.keys.saved.items() if stale.intersection(old.keys[:1])}
        entries = {path: it for path, it in updated.entries.items() if path not in paths}
        entries |= {path: newer[path] for path in paths if path in newer}
        urls = [url for path in paths & newer.keys() for it in newer[path][0].manifest.members for url in it.peer_urls]
        keys = replace(host.keys, old_addresses=(*host.keys.old_addresses, *_addresses(urls)))
        result.append(_with_entries(files, replace(host, keys=keys), entries) if paths else updated)
    return result


def _is_rotated(old: KeyFacts, new: KeyFacts) -> bool:
    """Return whether a root has changed. If only its encoding differs, the host's own copy and mode are better."""
    if new.kind == "empty" or old.sha256 == new.sha256:
        return False
    return old.kind != "key" or old.bundle != new.bundle


def _files(connection: Connection, host: _Host, paths: Sequence[str], refused: dict[str, Owner]) -> Iterator[KeyFile]:
    """Yield the files to write, each after its missing directories. A link, even a dangling one, is followed.

    Add the recorded owners that are not used as they are to ``refused``, by path.
    """
    if not paths:
        return
    keys, entries = host.keys, host.entries
    etcd_accounts = _etcd_accounts(connection, host.member)

    @functools.cache
    def owners_along(path: Path) -> list[Owner]:
        above = owners_along(path.parent) if path.name else []
        if not connection.call(host_files.check_exists, path):
            return above
        return [*above, connection.call(ownership.read_owner, path)]

    def owner_for(path: Path, saved: Saved | None, default: Owner) -> Owner:
        if saved is None or saved.owner is None:
            return default
        # The owner of the file, or of any directory above it, can already replace it.
        owner = key_owners.restrict(saved.owner, [*etcd_accounts, *owners_along(path)])
        if owner is None or owner.mode != saved.owner.mode:
            refused[str(path)] = saved.owner
        return owner or default

    checked = set()
    for path in paths:
        target = connection.call(host_files.resolve, Path(path))
        saved_parents = dict(zip(target.parents, PurePosixPath(path).parents, strict=False))
        for directory in reversed([parent for parent in target.parents if parent not in checked]):
            checked.add(directory)
            if not connection.call(host_files.check_exists, directory):
                _, saved = entries.get(str(saved_parents.get(directory)), (None, None))
                owner = owner_for(directory, saved, Owner(mode=0o755))
                yield KeyFile(host=keys.host, path=str(directory), owner=owner)
        origin, saved = entries[path]
        is_ca = keys.saved[path].kind == "ca" or bool(keys.paths.settings_trusting(path))
        owner = owner_for(target, saved, default := _likely_owner(keys, path, etcd_accounts))
        # A directory that got the default mode may have been all that kept others from this key.
        widened = any(not it.mode & stat.S_IXOTH for name, it in refused.items() if Path(name) in target.parents)
        if widened and keys.saved[path].secret and owner.mode & stat.S_IROTH:
            refused[str(target)], owner = owner, default
        yield KeyFile(
            host=keys.host,
            path=str(target),
            owner=owner,
            backup=origin.backup,
            entry=entry_name(origin.host.name, path),
            sha256=keys.saved[path].sha256,
            replaces=path in keys.present,
            ca_fingerprints=keys.saved[path].fingerprints if is_ca else (),
        )


def _etcd_accounts(connection: Connection, member: MemberEvidence | None) -> list[Owner]:
    """Return etcd's user and then the owner of its data dir, as far as they are known."""
    if member is None:
        return []
    accounts = []
    if member.known_deployment and member.known_deployment.user:
        accounts.append(key_owners.account(member.known_deployment.user))
    if member.known_config:
        with contextlib.suppress(ProgramError, OSError):  # the disk may have failed
            if connection.call(host_files.check_exists, data_dir := Path(member.known_config.data_dir)):
                accounts.append(connection.call(ownership.read_owner, data_dir))
    return accounts


def _likely_owner(keys: HostKeys, path: str, etcd_accounts: Sequence[Owner]) -> Owner:
    """Return the owner of a file that has no acceptable one: etcd's user for its own files, and otherwise root."""
    mode = 0o644 if keys.saved[path].kind in ("ca", "certificate") else 0o600
    if etcd_accounts and path in keys.paths.etcd:
        return Owner(user=etcd_accounts[0].user, uid=etcd_accounts[0].uid, mode=mode)
    return Owner(mode=mode)
