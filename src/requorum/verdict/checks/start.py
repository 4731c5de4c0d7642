"""Report what a member's host lacks for a start: its addresses, free ports, space, inodes and access to its files."""

from collections.abc import Iterator, Sequence

from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import Suggestion, on_host, suggest
from requorum.base.shell.shellwords import AND, join, quote
from requorum.survey.evidence.advice import advice_for
from requorum.survey.evidence.member_state import state_of
from requorum.survey.evidence.model import MemberEvidence, Survey, traits_of
from requorum.survey.evidence.start import FileSystem, TakenPort
from requorum.verdict.checks import certificates, node, peer_connections
from requorum.verdict.cluster.addresses import suggest_addresses
from requorum.verdict.model import Finding

MIN_DATA_BYTES = 64_000_000
"""The size of a WAL segment. etcd needs one for a new WAL, and otherwise only once its current segment is full."""
MIN_STATE_BYTES = 1 << 20
"""kubelet and the runtime write only small files, so they fail only on a file system that is full."""
MIN_INODES = 16
"""kubelet and the runtime create some files and directories for a pod."""
MIN_DATA_INODES = 2
"""etcd creates its next WAL segment, and a file that tests whether it can write."""


def findings(survey: Survey) -> list[Finding]:
    """Return the findings of the start checks that are measured on the hosts."""
    found = [*certificates.kubernetes_findings(survey), *peer_connections.findings(survey), *node.findings(survey)]
    repair = _repair_command(survey, found)
    for member in survey.members:
        found += [
            *_missing_addresses(survey, member, repair),
            *(_taken_port(member, port) for port in member.start.taken_ports),
        ]
        found += [*_exhausted_file_systems(member), *_closed_paths(member), *_proxy_dir(member), *_unmeasured(member)]
    return found


def _unmeasured(member: MemberEvidence) -> Iterator[Finding]:
    """Report checks that could not be made. That refuses nothing, because a run still verifies its own start."""
    if member.start.unmeasured:
        yield Finding(
            code="start-not-checked",
            level="warning",
            subject=member.name,
            text="the host's addresses, ports, space and connections could not be checked",
            evidence=member.start.unmeasured,
            fix="run the survey again",
        )


def _repair_command(survey: Survey, found: Sequence[Finding]) -> Suggestion:
    """Return the command for all kubeadm hosts with a new address. A run is refused unless it makes every repair."""
    moved = [member for member in survey.members if member.start.missing_addresses and _can_repair(member)]
    options = [word for it in moved for word in ("--change-address", f"{it.host}={_current_address(survey, it)}")]
    of_etcd = [finding for member in survey.members for finding in certificates.certificate_findings(member)]
    expired = any(it.code.endswith("certificate-expired") and it.level == "danger" for it in (*found, *of_etcd))
    return suggest("recover", *options, *(["--renew-certificates"] if expired else []))


def _can_repair(member: MemberEvidence) -> bool:
    return member.start.kubeadm and bool(traits_of(member.known_deployment).manifest)


def _current_address(survey: Survey, member: MemberEvidence) -> str:
    _, likeliest_first = suggest_addresses(survey).get(member.host, ("", []))
    return (*likeliest_first, *member.start.host_addresses, "NEW_ADDRESS")[0]


def _missing_addresses(survey: Survey, member: MemberEvidence, repair: Suggestion) -> Iterator[Finding]:
    config, facts = member.known_config, member.start
    if config is None or not facts.missing_addresses:
        return
    missing, current = " and ".join(facts.missing_addresses), _current_address(survey, member)
    if _can_repair(member):
        change: str | Hint = Hint("run ", repair)
    else:
        places = dict.fromkeys(setting.where.partition(":")[0] for setting in config.settings if "urls" in setting.name)
        change = f"replace it with {current} in {' and '.join(places) or 'the settings'} on every member's host"
        change += ", and in the certificates" if config.peer or config.server_certificate else ""
    yield Finding(
        code="address-not-local",
        level="danger",
        subject=member.name,
        text=f"etcd listens on {missing}, but its host no longer has that address",
        evidence=f"the addresses of {member.host} are {', '.join(facts.host_addresses) or 'all on loopback'}",
        fix=Hint(f"give {member.host} its old address back; if the change is permanent, ", change),
    )


def _taken_port(member: MemberEvidence, taken: TakenPort) -> Finding:
    def stop(*argv: str) -> Suggestion:  # the port's owner may be another etcd
        command = on_host(member.host, join(argv), purpose="free the port", can_lose_data=True)
        return command.when("if the program on that port may be stopped")

    if taken.unit and taken.unit not in ("docker.service", "containerd.service", "ssh.service", "sshd.service"):
        fix: str | Hint = Hint(
            "run ", stop("systemctl", "disable", "--now", taken.unit), ", or move that service to another port"
        )
    elif taken.pid:  # the units above hold other programs' processes too
        fix = Hint("run ", stop("kill", str(taken.pid)), f", and keep {taken.program} from taking the port again")
    else:
        fix = f"run `ss -tanp sport = :{taken.port:d}` to find the process, and stop it"
    owner = f"{taken.program} (pid {taken.pid}{f', {taken.unit}' if taken.unit else ''})" if taken.pid else ""
    return Finding(
        code="port-in-use",
        level="danger",
        subject=member.name,
        text=f"etcd's port {taken.port} is in use by {taken.program or 'another process'}",
        evidence=f"{taken.address} port {taken.port} cannot be bound{owner and f', because {owner} holds it'}",
        fix=Hint(f"on {member.host}, ", fix),
    )


def _exhausted_file_systems(member: MemberEvidence) -> Iterator[Finding]:
    seen: set[str] = set()
    for disk in member.start.file_systems:
        if disk.mount_point not in seen:
            seen.add(disk.mount_point)
            yield from _few_inodes(member, disk)
            yield from _little_space(member, disk)


def _few_inodes(member: MemberEvidence, disk: FileSystem) -> Iterator[Finding]:
    if disk.free_inodes is None or disk.free_inodes >= MIN_INODES:
        return
    stops = _holds_node_state(member, disk) or member.known_log is None or disk.free_inodes < MIN_DATA_INODES
    yield Finding(
        code="no-inodes",
        level="danger" if stops else "warning",
        subject=member.name,
        text=f"{_describe(disk)} has {'' if stops else 'nearly '}run out of inodes",
        evidence=f"{disk.free_inodes} inodes and {disk.free >> 20} MiB are free",
        fix=_advice_to_free(member, disk, "--inodes", "the files"),
    )


def _little_space(member: MemberEvidence, disk: FileSystem) -> Iterator[Finding]:
    free = _free_bytes(member, disk)
    if free >= (MIN_DATA_BYTES if _holds_data(member, disk) else MIN_STATE_BYTES):
        return
    is_full, ending = free < MIN_STATE_BYTES, member.ending
    needs_more = member.known_log is None or (ending is not None and "no space left" in ending.last_fatal_line)
    # Without a free byte, etcd still runs on the space within its WAL and its db. If it has failed, the full disk may
    # have swallowed the log line that says why.
    has_failed = ending is not None and (ending.looping or ending.result == "failed")
    if is_full and (has_failed or _holds_node_state(member, disk)):
        needs_more = True
    stops = needs_more and state_of(member).state != "serving"
    yield Finding(
        code="disk-full",
        level="danger" if stops else "warning",
        subject=member.name,
        text=f"{_describe(disk)} is {'full' if stops or is_full else 'nearly full'}",
        evidence=f"{free >> 20} MiB is free",
        fix=_advice_to_free(member, disk, "-am", "large files"),
    )


def _holds_data(member: MemberEvidence, disk: FileSystem) -> bool:
    return disk.path in (member.data_dir, member.wal_dir)


def _holds_node_state(member: MemberEvidence, disk: FileSystem) -> bool:
    """Return whether kubelet or the runtime writes to the same file system."""
    return any(it.mount_point == disk.mount_point and not _holds_data(member, it) for it in member.start.file_systems)


def _describe(disk: FileSystem) -> str:
    return f"the file system at {disk.mount_point}, which holds {disk.path},"


def _advice_to_free(member: MemberEvidence, disk: FileSystem, du_flag: str, what: str) -> str:
    command = f"du {du_flag} -x --max-depth=3 {quote(disk.mount_point)} | sort -n | tail"
    keep = _what_to_keep(member, disk.mount_point) if _holds_data(member, disk) else ""
    return advice_for(member).free_space or f"on {member.host}, run `{command}` to find {what}, and remove some{keep}"


def _free_bytes(member: MemberEvidence, disk: FileSystem) -> int:
    """The layout counts only the space that any user can take, and etcd may not run as root."""
    return (
        min(disk.free, member.known_place.wal_free) if disk.path == member.wal_dir and member.known_place else disk.free
    )


def has_full_disk(member: MemberEvidence) -> bool:
    """Return whether a file system that the member needs has no space or no inodes left."""
    return any(
        _free_bytes(member, disk) < MIN_STATE_BYTES
        or (disk.free_inodes is not None and disk.free_inodes < MIN_DATA_INODES)
        for disk in member.start.file_systems
    )


def _what_to_keep(member: MemberEvidence, mount_point: str) -> str:
    """Return the end of the advice to delete files. etcd's own are often the largest, and so are listed first."""
    kept = [f"{member.data_dir}/member" if mount_point == member.data_dir else member.data_dir]
    if not member.wal_dir.startswith(f"{kept[0]}/"):
        kept.append(member.wal_dir)
    return f"; delete no copy of etcd's data, and nothing in {' or '.join(kept)}"


def lacks_space_for_kubelet(member: MemberEvidence) -> bool:
    """Return whether a file system is full that holds kubelet's state or logs, but none of the member's data."""
    disks = member.start.file_systems
    with_data = {disk.mount_point for disk in disks if disk.path in (member.data_dir, member.wal_dir)}
    return any(disk.free < MIN_STATE_BYTES and disk.mount_point not in with_data for disk in disks)


def _closed_paths(member: MemberEvidence) -> Iterator[Finding]:
    paths, user = member.start.closed_paths, member.known_deployment.user if member.known_deployment else ""
    if not paths:
        return
    directories, files = (
        [path for path in paths if path.endswith("/")],
        [path for path in paths if not path.endswith("/")],
    )
    commands = [join(["chmod", "a+x", *directories])] if directories else []
    commands += [join(["chown", user, *files, AND, "chmod", "u+r", *files])] if files else []
    yield Finding(
        code="path-denied",
        level="warning" if state_of(member).state == "serving" else "danger",
        subject=member.name,
        text=f"etcd runs as user {user}, which is denied access to {', '.join(paths)}",
        evidence="their owners and modes admit neither that user nor any group but root's",
        fix=f"on {member.host}, run `{' && '.join(commands)}`",
    )


def _proxy_dir(member: MemberEvidence) -> Iterator[Finding]:
    """Report the directory that etcd leaves if it once fell back to being a proxy. It holds no data."""
    if member.start.has_proxy_dir:
        path = f"{member.data_dir}/proxy"
        yield Finding(
            code="proxy-dir",
            level="danger",
            subject=member.name,
            text="the data dir has a directory named proxy, so etcd does not start as a member",
            evidence=f"{path} exists",
            fix=f"on {member.host}, run `{join(['mv', '-T', path, f'{path}.old'])}`",
        )
