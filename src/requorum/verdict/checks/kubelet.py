"""Report what keeps kubelet or the container runtime from running a static pod.

A finding is a danger only if a start is certain to fail. A run starts a daemon that is merely stopped.
"""

from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import on_host
from requorum.base.shell import shellwords
from requorum.base.shell.shellwords import AND, quote
from requorum.survey.evidence.model import CgroupMismatch, Daemon, KubeletEvidence, MemberEvidence
from requorum.verdict.codes import FindingCode
from requorum.verdict.model import Finding, Level

_SWAP_OFF = ("swapoff", "-a")
_DISABLE_IN_FSTAB = ("sed", "-i.bak", r"/^[^#]*\sswap\s/s/^/#/", "/etc/fstab")
_NOT_ENABLED = "is stopped, and not enabled at boot"
_DOCKER_SHIMS = ("cri-docker.service", "cri-dockerd.service")
_SYSTEMD_DRIVER = {
    "crio.service": 'cgroup_manager = "systemd"',
    **dict.fromkeys(_DOCKER_SHIMS, '"exec-opts": ["native.cgroupdriver=systemd"]'),
}


def findings(member: MemberEvidence) -> list[Finding]:
    """Return the findings about a member's kubelet and container runtime."""
    node = member.kubelet
    if node is None:
        return [_engine_down(member, member.engine)] if member.engine else []
    results = [_swap(member, node)] if node.swaps else []
    # A run that fences kubelet may stop the runtime as well, and starts both again.
    if node.runtime and (node.runtime.obstacle or node.runtime.ending.result == "failed" or not node.fenced):
        results.append(_down("runtime-down", member, node.runtime))
    # kubelet exits if swap is on or the runtime is down. That needs no finding of its own.
    if node.kubelet and (node.kubelet.obstacle or not (node.fenced or results)):
        results.append(_down("kubelet-down", member, node.kubelet))
    return [*results, _cgroups(member, node.cgroups)] if node.cgroups else results


def restarts_pods(member: MemberEvidence) -> bool:
    """Return whether the member's cgroup drivers differ in a way that is known to stop pods."""
    mismatch = member.kubelet.cgroups if member.kubelet else None
    return mismatch is not None and mismatch.per_pod and (mismatch.unified or mismatch.runtime == "systemd")


def _swap(member: MemberEvidence, node: KubeletEvidence) -> Finding:
    if node.swap_in_fstab:
        fix = f"run `{shellwords.join([*_SWAP_OFF, AND, *_DISABLE_IN_FSTAB])}` to turn swap off, also after a reboot"
    else:
        fix = (
            f"run `{shellwords.join(_SWAP_OFF)}`; /etc/fstab lists no swap, so also disable whatever enables it at boot"
        )
    return Finding(
        code="swap-enabled",
        level="danger" if node.certain else "warning",
        subject=member.name,
        text="swap is on, so kubelet " + ("exits, and cannot start etcd" if node.kubelet else "will not start again"),
        evidence=f"/proc/swaps lists {', '.join(node.swaps)}, and kubelet's failSwapOn is not false",
        fix=f"on {member.host}, {fix}",
    )


def _down(code: FindingCode, member: MemberEvidence, daemon: Daemon) -> Finding:
    ending = daemon.ending
    failed = ending.result not in ("unknown", "stopped")
    if daemon.obstacle == "masked":
        options = ["--runtime"] if daemon.path.startswith("/run/") else []
        text, fix = "is masked", f"run `{shellwords.join(['systemctl', 'unmask', *options, daemon.unit])}`"
    elif daemon.obstacle == "no-program":
        text, fix = f"cannot start, because {daemon.path} is missing", f"install the package with {daemon.path} again"
    elif daemon.obstacle == "no-config":
        text = f"cannot start, because its config file {daemon.path} is missing"
        fix = f"restore {daemon.path} from a backup, or copy it from another control plane node"
    elif daemon.obstacle == "bad-config":
        text, fix = f"cannot start, because it rejects {daemon.path}", f"correct or restore {daemon.path}"
    elif failed:
        text = "keeps exiting" if ending.looping else ending.describe()
        text += f": {ending.last_fatal_line}" if ending.last_fatal_line else ""
        fix = f"run `{ending.log_command}` to read its log, and correct the error"
    elif not daemon.installed:
        text, fix = "is not installed", "install it, or start whatever provides it under another name"
    elif daemon.disabled:
        now = ["--now"] if member.known_live else []
        text, fix = _NOT_ENABLED, f"run `{shellwords.join(['systemctl', 'enable', *now, daemon.unit])}`"
    else:  # no command is printed, because starting it by hand could start an etcd that must stay down
        text, fix = f"is {daemon.state}", f"run `systemctl start {quote(daemon.unit)}`" if member.known_live else ""
    return Finding(
        code=code,
        level="danger" if daemon.obstacle else "warning",
        subject=member.name,
        text=f"etcd's pod needs {daemon.unit}, which {text}",
        evidence=ending.last_fatal_line or daemon.error or f"{daemon.unit} is {daemon.state}",
        fix=f"on {member.host}, {fix}" if fix else "nothing needs repair: a recovery starts it",
    )


def _engine_down(member: MemberEvidence, engine: Daemon) -> Finding:
    """Report an engine without which the member cannot be found. No run can start it, so the fix does."""
    ending, start = engine.ending, ["systemctl", "start", engine.unit]
    failed = ending.result not in ("unknown", "stopped")
    if engine.obstacle == "masked":
        unmask = ["systemctl", "unmask", *(["--runtime"] if engine.path.startswith("/run/") else []), engine.unit]
        text, fix = "is masked", f"run `{shellwords.join([*unmask, AND, *start])}`"
    elif failed:
        text = "fails to start"
        fix = f"run `{ending.log_command}` to read its log, correct the error, and run `{shellwords.join(start)}`"
    elif engine.disabled:
        text, fix = _NOT_ENABLED, f"run `{shellwords.join(['systemctl', 'enable', '--now', engine.unit])}`"
    else:
        text, fix = f"is {engine.state}", f"run `{shellwords.join(start)}`"
    return Finding(
        code="runtime-down",
        level="danger" if engine.obstacle or failed else "warning",
        subject=member.name,
        text=f"{engine.unit} {text}, so an etcd container can be neither started nor examined",
        evidence=ending.last_fatal_line or f"{engine.unit} is {engine.state}",
        fix=f"on {member.host}, {fix}, which may also start etcd",
    )


def _cgroups(member: MemberEvidence, mismatch: CgroupMismatch) -> Finding:
    """Rate a mismatch by its known effect.

    A runtime with the systemd driver rejects the cgroup that kubelet names for a pod, so no pod starts. The other way
    around, pods start. With cgroup v2, kubelet then keeps replacing them. With v1, such nodes often run for years.
    """
    level: Level = "warning" if restarts_pods(member) or (member.ending and member.ending.looping) else "info"
    running = member.known_process is not None and member.known_process.running
    if mismatch.runtime == "systemd" and not running:
        level = "warning"  # without cgroups for each pod, the runtime failed in the lab too, but that is not certain
    if mismatch.per_pod and mismatch.runtime == "systemd" and not running:
        level, effect = "danger", ", so no pod can start"
    else:
        effect = ", which makes kubelet restart pods" if restarts_pods(member) else ""
    return Finding(
        code="cgroup-driver-mismatch",
        level=level,
        subject=member.name,
        text=f"kubelet uses the {mismatch.kubelet} cgroup driver, but {mismatch.runtime_unit} uses "
        f"{mismatch.runtime}{effect}",
        evidence=f"{mismatch.kubelet_config or 'kubelet'}: {mismatch.kubelet}; {mismatch.runtime_config}: "
        f"{mismatch.runtime}; cgroup v{2 if mismatch.unified else 1}",
        fix=Hint(f"on {member.host}, ", _use_systemd_driver(member.host, mismatch)),
    )


def _use_systemd_driver(host: str, mismatch: CgroupMismatch) -> str | Hint:
    """Return how to move the side that uses cgroupfs to the systemd driver, which Kubernetes recommends."""
    restart: tuple[str, ...] = ("systemctl", "try-restart", "kubelet.service")
    if mismatch.runtime == "systemd":
        edit, path = "s/^cgroupDriver:.*/cgroupDriver: systemd/", mismatch.kubelet_config
        manual = "set kubelet's cgroupDriver, or its --cgroup-driver flag, to systemd"
    else:
        restart += ("docker.service",) if mismatch.runtime_unit in _DOCKER_SHIMS else ()
        restart += (mismatch.runtime_unit,)
        edit = "s/SystemdCgroup = false/SystemdCgroup = true/"
        path = mismatch.runtime_config if mismatch.runtime_line else ""
        setting = _SYSTEMD_DRIVER.get(mismatch.runtime_unit, "SystemdCgroup = true in runc's options")
        manual = f"set {setting} in {mismatch.runtime_config}"
    line = shellwords.join(["sed", "-i", edit, path, AND, *restart] if path else restart)
    command = on_host(host, line, purpose="switch to the systemd cgroup driver", can_lose_data=True)
    return Hint("run ", command) if path else Hint(f"{manual}, then run ", command.blocked())
