"""The images of the control plane, made on the spot, and unpacked once: a layer that the disks of all hosts are laid over."""

import os
import sys
from pathlib import Path

from lab import etcds, images, kubeadm, kubernetes, rootfs
from lab.options import Options
from lab.programs import run

ETCD_ARCHIVE = "/var/lib/lab-images/etcd.tar"
"""Where a host has etcd's image once more, as an archive."""
SECONDS = 600.0
IMPORT = f"""
containerd >/tmp/containerd.log 2>&1 & it=$!
until ctr version >/dev/null 2>&1; do kill -0 $it || {{ cat /tmp/containerd.log >&2; exit 1; }}; sleep 0.1; done
for one in /tmp/images/*.tar; do ctr -n k8s.io images import --snapshotter {kubeadm.SNAPSHOTTER} $one || exit 1; done
kill $it; wait $it; true
"""


def etcd_version(options: Options) -> str:
    """The version of the lab's etcd."""
    return etcds.version_in(Path(options.etcd_dir))


def names(options: Options) -> dict[str, str]:
    """The full name of each image that kubeadm wants, by its short one; etcd's in the version of the lab."""
    program = kubernetes.binaries(options.kubernetes) / "kubeadm"
    wanted = run([program, "config", "images", "list", "--kubernetes-version", f"v{options.kubernetes}"]).stdout.split()
    short = {name.rpartition(":")[0].rpartition("/")[2]: name for name in wanted}
    return {**short, "etcd": f"{short['etcd'].rpartition(':')[0]}:{etcd_version(options)}-0"}


def layer(options: Options) -> Path:
    """The layer for a lab; makes it if it is not there yet. Safe when two processes ask at once."""
    programs = kubernetes.binaries(options.kubernetes)
    lower = rootfs.built(rootfs.KUBELET)
    recipe = (programs.name, lower.name, options.etcd_dir, str(options.no_etcdutl), *names(options).values(), IMPORT)
    return rootfs.kept("images", recipe, lambda folder: _unpack(folder, lower, options))


def _unpack(folder: Path, lower: Path, options: Options) -> None:
    """Have containerd itself unpack them, in a host that lives for that alone; whoever calls holds the lock."""
    print(f"unpacking the control plane's images in {folder}, once", file=sys.stderr)
    with rootfs.workplace(folder) as work:
        upper, root, done = work / "upper", work / "root", work / "done"
        for part in (upper / "tmp/images", work / "work", root, done / "var/lib/lab-images"):
            part.mkdir(parents=True)
        _write(upper / "tmp/images", options)
        layers = f"lowerdir={lower},upperdir={upper},workdir={work / 'work'}"
        run(["mount", "-t", "overlay", "-o", layers, "requorum-lab-images", root])
        try:
            alone = ["--quiet", "--register=no", "--keep-unit", "--settings=no", "--resolv-conf=off", "--timezone=off"]
            run(
                ["systemd-nspawn", *alone, "--capability=all", f"--directory={root}", "sh", "-c", IMPORT],
                seconds=SECONDS,
                env={**os.environ, "SYSTEMD_NSPAWN_TMPFS_TMP": "0"},
            )
        finally:
            run(["umount", root])
        (upper / "var/lib/containerd").rename(done / "var/lib/containerd")
        (upper / "tmp/images/etcd.tar").rename(done / ETCD_ARCHIVE.lstrip("/"))
        done.rename(folder)


def _write(folder: Path, options: Options) -> None:
    """Write every image that kubeadm asks for: it waits long for each that it cannot pull. What is no program of the control
    plane only sleeps."""
    built, etcd = kubernetes.binaries(options.kubernetes), Path(options.etcd_dir)
    for short, name in names(options).items():
        if short == "etcd":
            tools = ("etcd", "etcdctl", *([] if options.no_etcdutl else ["etcdutl"]))
            programs, command = {f"/usr/local/bin/{tool}": etcd / tool for tool in tools}, ["etcd"]
        elif (built / short).exists():
            programs, command = {f"/usr/local/bin/{short}": built / short}, [short]
        else:
            programs, command = {"/bin/sleep": Path("/bin/sleep")}, ["/bin/sleep", "infinity"]
        images.write(folder / f"{short}.tar", name, programs, command)
