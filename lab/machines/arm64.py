"""Run Debian's arm64 builds of Python and etcd under qemu-user.

Each program is started by a launcher that names the emulator and the dynamic loader. No binfmt_misc handler is needed,
so qemu is unpacked instead of installed, and this machine's handlers stay unchanged.
"""

import json
import shutil
from pathlib import Path

from lab.machines import rootfs
from lab.programs import run
from requorum.features.rehearsal import debian, local_etcd

ON_HOSTS = Path("/opt/arm64")
"""The directory that holds the emulator and the arm64 programs on a lab host."""
_PYTHON, _ETCD = ("python3",), ("etcd-server", "etcd-client")
_LAUNCHER = """
#include <string.h>
#include <unistd.h>
int main(int argc, char **argv) {
    char *start[] = {COMMAND};
    size_t count = sizeof start / sizeof *start;
    char *all[count + argc];
    memcpy(all, start, sizeof start);
    memcpy(all + count, argv + 1, argc * sizeof *argv);
    execv(all[0], all);
    return 127;
}
"""
"""A C program that runs COMMAND with its own arguments. requorum refuses a unit that starts etcd through a script."""


def qemu() -> Path:
    """Return the path of the statically linked emulator, downloading it if needed."""

    def download(directory: Path) -> None:
        with rootfs.build_directory(directory) as work:
            debian.unpack(work, rootfs.RELEASE, ["qemu-user-static"], work / "unpacked")
            (work / "kept").mkdir()
            (work / "unpacked/usr/bin/qemu-aarch64-static").rename(work / "kept/qemu")
            (work / "kept").rename(directory)

    return rootfs.cached_build("qemu-arm64", (rootfs.RELEASE,), download) / "qemu"


def system(release: str, packages: tuple[str, ...] = _PYTHON) -> Path:
    """Return a directory with the arm64 ``packages`` of a Debian release and their dependencies. Needs root."""

    def download(directory: Path) -> None:
        with rootfs.build_directory(directory) as work:
            flags = ("--quiet", "--mode=root", "--arch=arm64", "--variant=extract", f"--include={','.join(packages)}")
            run(["mmdebstrap", *flags, release, work, debian.archive_address()], seconds=rootfs.BUILD_SECONDS)
            work.chmod(0o755)
            work.rename(directory)

    rootfs.install_programs()
    return rootfs.cached_build(f"arm64-{release}", packages, download)


def command(emulator: Path, root: Path, program: str) -> list[str]:
    """Return the command line that runs ``/usr/bin/PROGRAM`` of the arm64 system in ``root``."""
    libraries = [root / "usr/lib/aarch64-linux-gnu", root / "lib/aarch64-linux-gnu"]
    loaders = [directory / "ld-linux-aarch64.so.1" for directory in libraries]
    loader = loaders[1] if root.name.startswith(f"arm64-{rootfs.RELEASE}") else loaders[0]  # /usr was merged later
    library_path = ":".join(map(str, libraries))
    return [str(emulator), str(loader), "--library-path", library_path, str(root / "usr/bin" / program)]


def _systems() -> dict[str, Path]:
    """Return the system that provides each program. Python comes from the hosts' release, which has no etcdutl."""
    etcd = system(local_etcd.DEBIAN_RELEASE, _ETCD)
    return {"python3": system(rootfs.RELEASE), **dict.fromkeys(local_etcd.BINARIES, etcd)}


def launchers() -> Path:
    """Return a directory with a launcher for each of python3, etcd, etcdctl and etcdutl on a lab host."""
    commands = {name: command(ON_HOSTS / "qemu", ON_HOSTS / root.name, name) for name, root in _systems().items()}
    sources = {name: _LAUNCHER.replace("COMMAND", json.dumps(argv)[1:-1]) for name, argv in commands.items()}

    def build(directory: Path) -> None:
        rootfs.install_programs({"gcc": "build-essential"})
        with rootfs.build_directory(directory) as work:
            for name, source in sources.items():
                (work / "launcher.c").write_text(source)
                run(["gcc", "-static", "-o", work / name, work / "launcher.c"])
            work.rename(directory)

    return rootfs.cached_build("arm64-launchers", tuple(sources.values()), build)


def write_shared(layer: Path) -> None:
    """Copy the emulator and the arm64 systems to the overlay layer that all hosts share."""
    target = layer / ON_HOSTS.relative_to("/")
    target.mkdir(parents=True)
    run(["cp", "-a", qemu(), *set(_systems().values()), target])


def write_host(root: Path) -> None:
    """Make python3, etcd, etcdctl and etcdutl on a host run the arm64 programs."""
    for name in _systems():
        program = root / ("usr/bin" if name == "python3" else "usr/local/bin") / name
        program.unlink()
        shutil.copy(launchers() / name, program)
