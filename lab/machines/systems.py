"""Minimal Debian systems for testing offline installation."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from lab.machines import rootfs
from lab.programs import run
from requorum.features.rehearsal import debian

_ENTER = """root=$1 shared=$2; shift 2
mount -t proc proc "$root/proc"; mount --rbind /dev "$root/dev"
for path in $shared; do mkdir -p "$root$path"; mount --bind "$path" "$root$path"; done
exec env -i HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin chroot "$root" "$@"
"""


@dataclass(frozen=True, slots=True)
class System:
    """A root file system to chroot into. The ``shared`` directories are bind-mounted at their original paths."""

    root: Path
    shared: Sequence[Path]

    def argv(self, *args: object, network: Path | None = None) -> list[str]:
        """Return the command line that runs ``args`` in the chroot, either offline or in the namespace ``network``."""
        prefix = ["nsenter", f"--net={network}", "unshare"] if network else ["unshare", "--net"]
        shared = " ".join(map(str, self.shared))
        return [*prefix, "--mount", "sh", "-ec", _ENTER, "sh", str(self.root), shared, *map(str, args)]

    def run(self, *args: object, network: Path | None = None) -> str:
        """Run a command in the chroot and return its stdout. Raises LabError on failure."""
        return run(self.argv(*args, network=network), seconds=600).stdout


@contextlib.contextmanager
def minimal_debian(release: str, packages: Sequence[str], directory: Path, shared: Sequence[Path]) -> Iterator[System]:
    """Yield a temporary copy of a minimal Debian system with an ssh client and ``packages`` installed."""

    def build(target: Path) -> None:
        with rootfs.build_directory(target) as work:
            args = ["--quiet", "--variant=essential", f"--include={','.join(['openssh-client', *packages])}", release]
            run(["mmdebstrap", *args, work, debian.archive_address()], seconds=rootfs.BUILD_SECONDS)
            work.rename(target)

    rootfs.install_programs()
    run(["cp", "-a", rootfs.cached_build(f"system-{release}", packages, build), directory], seconds=600)
    try:
        yield System(directory, shared)
    finally:
        run(["rm", "-rf", "--one-file-system", directory], seconds=600)
