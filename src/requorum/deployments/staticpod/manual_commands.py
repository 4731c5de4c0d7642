"""What a person would type for a static pod. Pure."""

from collections.abc import Mapping
from pathlib import Path

from requorum.deployments import parked_manifests
from requorum.deployments.config import MemberConfig
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.shellwords import THEN, Line, comment, line, matching, operands

CTR = ("ctr", "-n", "k8s.io")


def fence_at(deployment: StaticPodDeployment) -> str:
    """Where its fence is looked for."""
    return f"{deployment.manifest} is out of kubelet's folder"


def fence(deployment: StaticPodDeployment, run: str) -> tuple[Line, ...]:
    return (
        line("mkdir", "-p", "-m", "0700", parked_manifests.folder_of(_folder(deployment))),
        *(line("mv", "-n", path, parked_manifests.fenced_path(Path(path), run)) for path in deployment.manifests),
        line(
            "pkill",
            "-TERM",
            "-x",
            "etcd",
            THEN,
            *CTR,
            "tasks",
            "list",
            note=f"until no etcd is left ({deployment.pod})",
        ),
    )


def lift(
    deployment: StaticPodDeployment, run: str, changes: Mapping[str, str], _: Mapping[str, str], __: MemberConfig
) -> tuple[Line, ...]:
    """Changed where it is parked, then given to kubelet."""
    manifest = Path(deployment.manifest)
    kept, changed = (
        parked_manifests.kept_path(manifest, run),
        parked_manifests.folder_of(manifest.parent) / manifest.name,
    )
    return (
        line("mv", parked_manifests.fenced_path(manifest, run), kept),
        line("cp", "-a", kept, changed),
        *(comment(f"in {changed}, under command: --{key}={value}") for key, value in changes.items()),
        line("mv", changed, manifest, note="not before the data is in place"),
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


def bring(deployment: StaticPodDeployment, folder: str, _: str) -> tuple[Line, ...]:
    mount = f"{folder}/image"
    return (
        line("mkdir", "-p", mount, THEN, *CTR, "images", "mount", *operands(deployment.image, mount)),
        line("cp", matching(mount, "usr/local/bin/etcd*"), f"{folder}/", THEN, *CTR, "images", "unmount", mount),
    )


def _folder(deployment: StaticPodDeployment) -> Path:
    return Path(deployment.manifest).parent
