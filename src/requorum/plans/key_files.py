"""Decide which certificates and keys a recovery or restore puts back from a backup.

Files belong to a *trust root*: a CA with what it issued, the service account key pair, or the EncryptionConfiguration.
A bundle belongs to every root in it.

Invariants:

1. A host that has every file it needs is left alone, unless the operator asks to replace its roots.
2. No root is mixed with another. If any host has another root than the backup, that root's files are put back on no
   host, or, on request, on all of them.
3. A usable file is otherwise replaced only if it does not match the certificate or key that is put back beside it.
4. A file that could not be read is never replaced.
5. A bundle adds no key to those that the surviving hosts trust for the same purpose, except on request.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase

from requorum.base.errors import Refused
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.phrases import format_count, join_names
from requorum.base.messages.reasons import Reason
from requorum.base.messages.suggestion import on_host, suggest
from requorum.plans import outlines
from requorum.plans.model import Plan
from requorum.survey.evidence.key_files import HostKeys, KeyFacts, KeyFile
from requorum.survey.evidence.model import Survey
from requorum.survey.evidence.stores import cluster_in, id_in

_ENCRYPTION = "encryption"
_KUBEADM = re.compile(r"/etc/kubernetes/(?:pki|ssl)/((?:etcd/)?[a-z-]+)\.crt")
_MOVE_CREDENTIALS = "mv /etc/kubernetes/*.conf /var/lib/kubelet/pki $(mktemp -d /etc/kubernetes/old-credentials.XXXXXX)"
"""kubelet prefers an unexpired client certificate in its pki directory to the one in a new kubeconfig."""
_RESTART_CLIENTS = "systemctl restart kubelet && pkill -x 'kube-controller|kube-scheduler'"
"""kubelet restarts the controller manager and the scheduler. The kernel keeps 15 characters of a process name."""


@dataclass(frozen=True, slots=True)
class Choice:
    """The paths to put back on each host, and what the operator must still do."""

    paths: dict[str, list[str]]
    warnings: tuple[Reason, ...]


@dataclass(frozen=True, slots=True)
class Repairs:
    """The files to put back, and the warnings for the plan."""

    files: tuple[KeyFile, ...] = ()
    problems: tuple[Reason, ...] = ()


def lacking(host: HostKeys) -> list[str]:
    """Return the files that a host needs, and that are missing or damaged."""
    return [path for path in host.paths.needed if _is_lost(host, path)]


def needs_expired(host: HostKeys) -> bool:
    """Return whether the host lacks a certificate whose saved copy has expired."""
    saved = [host.saved[path].certificate for path in lacking(host) if path in host.saved]
    return any(certificate and certificate.not_after < host.clock for certificate in saved)


def choose(hosts: Sequence[HostKeys], *, restoring: bool, replace_roots: bool) -> Choice:
    """Choose the files. ``restoring`` means that the data is the backup's too, and so needs the backup's roots.

    Raises Refused if a member would be left without usable certificates.
    """
    others = _other_roots(hosts)
    changed = set(others)
    of_etcd = _etcd_roots(hosts)
    # The data does not depend on etcd's own CA, so one that works is never replaced.
    replaced = changed - (of_etcd - _needed_roots(hosts, changed)) if replace_roots else set()
    paths = {host.host: _choose_for(host, changed - replaced, replaced) for host in hosts}
    withheld = {root: others[root] for root in changed - replaced}
    problems = [problem for host in hosts for problem in _problems(host, paths[host.host], withheld)]
    if any(problem.blocks for problem in problems):
        raise _refusal(hosts, problems, restoring=restoring)
    warnings = [Reason(code="key-file-unusable", subject=item.host, text=f"{item}; {item.remedy}") for item in problems]
    if restoring:
        warnings += _other_root_warnings(hosts, changed - replaced - of_etcd)
    warnings += _smaller_bundle_warnings(hosts, paths, replaced)
    warnings += _replaced_ca_warnings(hosts, paths)
    return Choice(paths, tuple(warnings))


def _is_lost(host: HostKeys, path: str) -> bool:
    present, saved = host.present.get(path), host.saved.get(path)
    if present is None or present.kind == "empty":
        return True
    return present.kind == "other" and saved is not None and saved.kind in ("ca", "certificate", "key")


def _etcd_paths(host: HostKeys) -> list[str]:
    return [path for path in (*host.paths.etcd, host.paths.etcd_ca) if path in host.saved]


def _root_of(host: HostKeys, path: str) -> str:
    """Return what identifies the trust root of a saved file. A file without one gets a name of its own."""
    saved = host.saved[path]
    if path == host.paths.encryption:
        return _ENCRYPTION
    if not saved.keys:
        return f"{host.host}:{path}"
    leaf = next(
        (item for item in host.saved.values() if item.kind == "certificate" and item.keys[0] == saved.keys[0]), None
    )
    return saved.keys[0] if leaf is None else leaf.issuer or f"certificate {saved.keys[0]}"


def root_paths(host: HostKeys) -> list[str]:
    """Return the saved files that are trust roots. A self-signed certificate that etcd presents is the host's own."""
    own = {host.saved[path].keys for path in _etcd_paths(host) if host.saved[path].kind == "key"}
    return [
        path
        for path, saved in host.saved.items()
        if path == host.paths.encryption or ((_root_of(host, path),) == saved.keys[:1] and saved.keys not in own)
    ]


def _roots_of(host: HostKeys, path: str) -> set[str]:
    """Return every root that a saved file belongs to."""
    return {_root_of(host, path), *host.saved[path].bundle}


def _etcd_roots(hosts: Sequence[HostKeys]) -> set[str]:
    """Return etcd's own roots. A CA of Kubernetes does not become one by being appended to etcd's bundle."""
    roots: set[str] = set()
    of_kubernetes = {_root_of(host, path) for host in hosts for path in host.paths.kubernetes if path in host.saved}
    for host in hosts:
        for path in _etcd_paths(host):
            roots.add(_root_of(host, path))
            roots |= _roots_of(host, path) - of_kubernetes
    return roots


def _needed_roots(hosts: Sequence[HostKeys], changed: set[str]) -> set[str]:
    """Return the ``changed`` roots without which a lost file cannot be put back."""
    needed: set[str] = set()
    for host in hosts:
        for path in host.saved.keys() & lacking(host):
            needed |= _roots_of(host, path) & changed
    for host in hosts:
        for path in _etcd_paths(host):
            if _roots_of(host, path) & needed:  # a bundle is written whole
                needed |= _roots_of(host, path) & changed
    return needed


def _other_roots(hosts: Sequence[HostKeys]) -> dict[str, str]:
    """Map each saved root that the hosts do not share to the place of a file that lacks it."""
    others: dict[str, str] = {}
    for host in hosts:
        for path in sorted(host.saved, reverse=True):
            others |= dict.fromkeys(_added_roots(host, path), f"{path} on {host.host}")
            # A backup has a copy for each host. The survivors' copies may match while this one does not.
            for place, trusted in _surviving_bundles(hosts, host, path):
                others |= dict.fromkeys(host.saved[path].bundle - trusted, place)
    return others


def _surviving_bundles(hosts: Sequence[HostKeys], host: HostKeys, path: str) -> Iterator[tuple[str, set[str]]]:
    """If ``host`` has lost the bundle at ``path``, yield the place and keys of its counterpart on each other host."""
    if not _is_lost(host, path):
        return
    for setting in host.paths.settings_trusting(path):
        for other in hosts:
            paths = [named for name, named in other.paths.trusted if name == setting]
            # A setting may be repeated. Only a host that has all of those files shows what is trusted.
            if paths and all(named in other.present and other.present[named].keys for named in paths):
                keys = {key for named in paths for key in other.present[named].bundle}
                yield f"{join_names(paths)} on {other.host}", keys


def _added_roots(host: HostKeys, path: str) -> frozenset[str]:
    """Return the roots that the backup has at ``path``, and that the host's own file there lacks."""
    saved, present = host.saved[path], host.present.get(path)
    if present is None or present.kind in ("empty", "unread"):
        return frozenset()
    if path == host.paths.encryption:
        differs = present.sha256 != saved.sha256 and (present.kind == "other" or present.keys != saved.keys)
        return frozenset([_ENCRYPTION] if differs else [])
    # The host's settings come first, because a backup can make a bundle look like an ordinary certificate.
    is_root = bool(host.paths.settings_trusting(path)) or (_root_of(host, path),) == saved.keys[:1]
    return saved.bundle - present.bundle if is_root and present.keys else frozenset()


def _is_other_root(host: HostKeys, path: str) -> bool:
    """Return whether the backup has a trust root at ``path`` that the host's own file lacks."""
    return bool(_added_roots(host, path))


def _is_withheld(host: HostKeys, path: str, withheld: set[str], replaced: set[str]) -> bool:
    # A replaced CA of Kubernetes must come with what it issued, even if its bundle also has etcd's CA.
    if _root_of(host, path) in replaced and path not in _etcd_paths(host):
        return False
    return bool(_roots_of(host, path) & withheld)


def _choose_for(host: HostKeys, withheld: set[str], replaced: set[str]) -> list[str]:
    offered = [path for path in sorted(host.saved) if not _is_withheld(host, path, withheld, replaced)]
    offered = [path for path in offered if host.saved[path].kind != "empty"]
    chosen = {path for path in offered if _is_lost(host, path)} if lacking(host) else set()
    chosen |= {path for path in offered if _roots_of(host, path) & replaced}
    pairs = {host.saved[path].keys[0] for path in chosen if host.saved[path].kind in ("certificate", "key")}
    for path in offered:
        saved, present = host.saved[path], host.present.get(path)
        if present and present.keys and saved.keys and saved.keys[0] in pairs and saved.keys[0] not in present.keys:
            chosen.add(path)
    return [path for path in offered if path in chosen and _may_write(host.present.get(path), host.saved[path])]


def _may_write(present: KeyFacts | None, saved: KeyFacts) -> bool:
    return present is None or (present.kind != "unread" and present.sha256 != saved.sha256)


@dataclass(frozen=True, slots=True)
class _Problem:
    """A file that will not work after the run. It ``blocks`` the run if etcd needs it."""

    host: str
    path: str
    why: str
    blocks: bool
    withheld: bool = False
    stray: bool = False

    def __str__(self) -> str:
        return f"{self.host}: {self.path} {self.why}"

    @property
    def remedy(self) -> str:
        if self.stray:
            return "move it away, because the backup has no key to take its place"
        if self.withheld:
            return "make the hosts agree, by copying or reissuing that file"
        if match := _KUBEADM.fullmatch(self.path):
            command = f"kubeadm init phase certs {match[1].replace('/', '-')} --config FILE"
            return (
                f"on that host, move it and its key away, and run `{command}` with the cluster's kubeadm configuration"
            )
        if self.path.startswith("/etc/ssl/etcd/ssl/"):
            return (
                "with ca.pem and ca-key.pem in that directory on the first etcd host, run Kubespray's cluster.yml with "
                "`--tags etcd-secrets`"
            )
        return "put back a copy of it, or issue a new one"


def _problems(host: HostKeys, chosen: Sequence[str], withheld: Mapping[str, str]) -> Iterator[_Problem]:
    """Yield a host's problems. ``withheld`` has the place of a differing file for each root that is not put back."""
    replaced = {host.present[path].keys[0] for path in chosen if _drops_own_root(host, path)}
    for path, present in host.present.items():
        if present.kind == "key" and present.keys[0] in replaced and path not in chosen:
            yield _Problem(host.host, path, "is the key of a CA that is replaced", blocks=False, stray=True)
    for path in host.paths.needed:
        blocks = path in host.paths.etcd
        if path in chosen:
            if why := _why_invalid(host, path):
                yield _Problem(host.host, path, f"must be reissued, because the backup's {why}", blocks)
        elif _is_lost(host, path) and path in host.saved and (roots := _roots_of(host, path) & withheld.keys()):
            why = f"is missing, and {withheld[min(roots)]} differs from the backup's"
            yield _Problem(host.host, path, why, blocks, withheld=True)
        elif _is_lost(host, path):
            yield _Problem(host.host, path, "is missing, and no backup has it", blocks)


def _drops_own_root(host: HostKeys, path: str) -> bool:
    """Return whether the saved file has another root instead of the host's, and not in addition to it."""
    if not _is_other_root(host, path) or not host.present[path].keys:
        return False
    return host.present[path].keys[0] not in host.saved[path].bundle


def _why_invalid(host: HostKeys, path: str) -> str:
    if (certificate := host.saved[path].certificate) is None:
        return ""
    if certificate.not_after < host.clock:
        return "has expired"

    def covers(address: str) -> bool:
        return any(fnmatchcase(address.lower(), name.lower()) for name in certificate.names)

    required = [host.paths.address] if path == host.paths.serving and host.paths.address else []
    if path in host.served and any(map(covers, host.old_addresses)):
        required += host.addresses
    uncovered = [address for address in required if not covers(address)]
    return f"is not valid for {join_names(uncovered)}" if uncovered else ""


def _refusal(hosts: Sequence[HostKeys], problems: Sequence[_Problem], *, restoring: bool) -> Refused:
    blocking = [problem for problem in problems if problem.blocks]
    certificates = [problem for problem in blocking if not problem.path.endswith((".key", "-key.pem"))] or blocking
    backup = next(host.backup for host in hosts if host.backup)
    name, backup_id = cluster_in(backup), id_in(backup)
    get = suggest("backup", "get", backup_id, "DIR", "--cluster", name).with_blank("DIR")
    steps: list[str | Hint] = (
        []
        if all(problem.withheld for problem in blocking)
        else [Hint("run ", get, ", and copy the CAs from DIR/secrets to the hosts")]
    )
    if stop := [problem.host for problem in certificates if _KUBEADM.fullmatch(problem.path) and not problem.withheld]:
        stops = [
            on_host(host, "systemctl stop kubelet", purpose="keep etcd stopped", can_lose_data=False)
            for host in dict.fromkeys(stop)
        ]
        step = Hint(
            f"on {join_names(dict.fromkeys(stop))}, run ",
            stops[0],
            ", so that etcd cannot start an empty cluster once it has certificates",
        )
        step.commands = tuple(stops)  # the text names the command once for all hosts
        steps.append(step)
    steps += dict.fromkeys(
        f"for {problem.path.rpartition('/')[2]}, {problem.remedy}"
        if _KUBEADM.fullmatch(problem.path) and not problem.withheld
        else problem.remedy
        for problem in certificates
    )
    other = "; or add `--replace-keys`" if restoring and any(problem.withheld for problem in blocking) else ""
    return Refused(
        "etcd would have no usable certificates: " + "; ".join(map(str, certificates)),
        code="certificate-invalid",
        changed="nothing was changed",
        hint=join_hints(steps) + f"; then rerun this command, which puts back the other files{other}",
    )


def _other_root_warnings(hosts: Sequence[HostKeys], roots: set[str]) -> Iterator[Reason]:
    for host in hosts:
        paths = [path for path in host.paths.kubernetes if path in host.saved and _roots_of(host, path) & roots]
        paths = [path for path in paths if _is_other_root(host, path) and not _has_every_key(host, path)]
        if paths:
            text = (
                f"{host.host} has other keys than the backup in {abridged(paths)}, so Kubernetes may reject the old "
                "kubeconfigs and tokens, or fail to read Secrets; add `--replace-keys` to use the backup's keys"
            )
            yield Reason(code="keys-differ", subject=host.host, text=text)


def _smaller_bundle_warnings(
    hosts: Sequence[HostKeys], chosen: dict[str, list[str]], replaced: set[str]
) -> Iterator[Reason]:
    """Warn of a bundle from before a key was added. It trusts nobody new, so it is put back."""
    for host in hosts:
        for path in chosen[host.host]:
            if _roots_of(host, path) & replaced:
                continue
            settings = host.paths.settings_trusting(path)
            keys: set[str] = set()
            for setting, named in host.paths.trusted:
                facts = host.saved[named] if named in chosen[host.host] else host.present.get(named)
                if facts and setting in settings:
                    keys |= facts.bundle
            if places := [place for place, trusted in _surviving_bundles(hosts, host, path) if trusted - keys]:
                text = (
                    f"{host.host}: the backup's {path} lacks a CA or key that is in {places[0]}, so it may reject "
                    "newer certificates or tokens; copy that file to this host"
                )
                yield Reason(code="keys-differ", subject=host.host, text=text)


def _has_every_key(host: HostKeys, path: str) -> bool:
    return host.saved[path].kind == "encryption" and set(host.saved[path].keys) <= set(host.present[path].keys)


def _replaced_ca_warnings(hosts: Sequence[HostKeys], chosen: dict[str, list[str]]) -> Iterator[Reason]:
    for host in hosts:
        root = _root_of(host, host.paths.serving) if host.paths.serving in host.saved else ""
        if any(root in _added_roots(host, path) for path in chosen[host.host]):
            text = (
                f"{host.host}: the kubeconfigs are from the host's current CA, which this run replaces with the backup's; "
                f"after the run, run these commands there: `{_MOVE_CREDENTIALS}`, then "
                "`kubeadm init phase kubeconfig all --config FILE` with the cluster's kubeadm configuration, then "
                f"`{_RESTART_CLIENTS}`"
            )
            yield Reason(code="kubeconfigs-outdated", subject=host.host, text=text)


def add_to(plan: Plan, files: Sequence[KeyFile]) -> Plan:
    """Return a recovery or restore that also puts back ``files``."""
    return outlines.with_phases(replace(plan, key_files=tuple(files)), outlines.outline_for(plan)) if files else plan


def without_repaired(survey: Survey, files: Iterable[KeyFile]) -> Survey:
    """Return the survey without the faults of the certificates that ``files`` put back."""
    repaired = {(file.host, f"/{file.entry.partition('/')[2]}") for file in files}
    members = [
        replace(
            member,
            certificates=tuple(
                item for item in member.certificates if not (item.fault and (member.host, item.path) in repaired)
            ),
            start=replace(member.start, untrusted_by=()) if repaired else member.start,  # measured again in the run
        )
        for member in survey.members
    ]
    return replace(survey, members=tuple(members))


def statement(plan: Plan) -> list[str]:
    """Return a sentence on the files that the plan puts back, if there are any."""
    files = [file for file in plan.key_files if file.sha256]
    hosts, replaced = join_names(dict.fromkeys(file.host for file in files)), sum(file.replaces for file in files)
    aside = f", and {replaced} of the hosts' own will be set aside" if replaced else ""
    return (
        [
            f"{format_count(len(files), 'certificate or key', 'certificates and keys')} will be put back on {hosts}{aside}."
        ]
        if files
        else []
    )


def notes(plan: Plan) -> Iterator[str]:
    """Say what the plan puts back on each host, and which CAs that includes."""
    for host in dict.fromkeys(file.host for file in plan.key_files):
        files = [file for file in plan.key_files if file.host == host and file.sha256]
        listed: dict[str, list[str]] = {}
        for file in files:
            directory, _, name = file.path.rpartition("/")
            listed.setdefault(directory, []).append(name)
        text = f"{host} gets {format_count(len(files), 'file')} from {join_names(dict.fromkeys(file.backup for file in files))}: "
        text += "; ".join(f"{', '.join(names)} in {directory}" for directory, names in listed.items())
        if replaced := [file.path.rpartition("/")[2] for file in files if file.replaces]:
            text += f". The host's own {join_names(replaced)} will be set aside as NAME.requorum-{plan.run}"
        yield text
    hosts_by_ca: dict[tuple[str, str], list[str]] = {}
    for file in plan.key_files:
        for fingerprint in dict.fromkeys(file.ca_fingerprints):
            hosts_by_ca.setdefault((file.path, fingerprint), []).append(file.host)
    for (path, fingerprint), hosts in hosts_by_ca.items():
        yield f"{path} on {join_names(hosts)} gets the CA with SHA-256 fingerprint {fingerprint}"
