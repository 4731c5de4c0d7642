"""Runbook commands for etcd running as a static pod."""

from collections.abc import Mapping
from pathlib import Path

from requorum.base.shell.ctr import CTR, stop_containers
from requorum.base.shell.shellwords import PIPE, THEN, Line, comment, line, matching, operands
from requorum.deployments import parked_manifests
from requorum.deployments.config import MemberConfig
from requorum.deployments.staticpod.values import StaticPodDeployment


def fence_location(deployment: StaticPodDeployment) -> str:
    """Return a phrase that names the manifest to move in order to fence the pod."""
    return f"the manifest {deployment.manifest}"


def fence(deployment: StaticPodDeployment, run: str) -> tuple[Line, ...]:
    return (
        line("mkdir", "-p", "-m", "0700", parked_manifests.parking_dir(_manifest_dir(deployment))),
        *(line("mv", "-n", path, parked_manifests.fenced_path(Path(path), run)) for path in deployment.manifests),
        _stop_containers(deployment),
        comment(
            "continue only when `pgrep -a -x etcd` no longer lists this member; if necessary, stop it with `kill PID`"
        ),
    )


def _stop_containers(deployment: StaticPodDeployment) -> Line:
    """Return a command that stops only this pod's containers, leaving any other etcd on the host running."""
    labels = {"io.kubernetes.pod.name": deployment.pod, "io.kubernetes.pod.namespace": deployment.namespace}
    if "containerd" not in deployment.socket:
        crictl = ("crictl", f"--runtime-endpoint=unix://{deployment.socket}")
        filters = (f"--label={key}={value}" for key, value in labels.items())
        return line(*crictl, "ps", "--quiet", *filters, PIPE, "xargs", "-r", "-n1", *crictl, "stop", "--timeout=30")
    return stop_containers(deployment.socket, ",".join(f'labels."{key}"=={value}' for key, value in labels.items()))


def lift_fence(
    deployment: StaticPodDeployment, run: str, changes: Mapping[str, str], _: Mapping[str, str], __: MemberConfig
) -> tuple[Line, ...]:
    """Return the commands that edit a copy of the fenced manifest and move it into the manifest directory."""
    manifest = Path(deployment.manifest)
    original = parked_manifests.original_path(manifest, run)
    changed = parked_manifests.parking_dir(manifest.parent) / manifest.name
    return (
        line("mv", parked_manifests.fenced_path(manifest, run), original),
        line("cp", "-a", original, changed),
        *(comment(f"in {changed}, set --{key}={value} in the container's command") for key, value in changes.items()),
        line("mv", changed, manifest, note="run this only after the data is in place"),
    )


def start(_: StaticPodDeployment) -> tuple[Line, ...]:
    return (
        line(
            "rm",
            "-f",
            "/etc/systemd/system/kubelet.service.d/90-requorum-fence.conf",
            THEN,
            "systemctl",
            "daemon-reload",
        ),
        line("systemctl", "start", "--no-block", "containerd", "kubelet", note="kubelet starts the etcd pod"),
    )


def copy_binaries(deployment: StaticPodDeployment, directory: str, _: str) -> tuple[Line, ...]:
    mount = f"{directory}/image"
    return (
        line("mkdir", "-p", mount, THEN, *CTR, "images", "mount", *operands(deployment.image, mount)),
        line("cp", matching(mount, "usr/local/bin/etcd*"), f"{directory}/", THEN, *CTR, "images", "unmount", mount),
    )


def _manifest_dir(deployment: StaticPodDeployment) -> Path:
    return Path(deployment.manifest).parent
