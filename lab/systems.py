"""Clean systems to install on: a release of Debian with nothing of ours, entered without a network."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from lab import rootfs
from lab.programs import run
from requorum.rehearsal import debian

_ENTER = """root=$1 shared=$2; shift 2
mount -t proc proc "$root/proc"; mount --rbind /dev "$root/dev"
for path in $shared; do mkdir -p "$root$path"; mount --bind "$path" "$root$path"; done
exec env -i HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin chroot "$root" "$@"
"""


@dataclass(frozen=True, slots=True)
class System:
    """A root file system, in which some folders of this machine are ``shared`` under their own paths."""

    root: Path
    shared: Sequence[Path]

    def argv(self, *words: object, network: Path | None = None) -> list[str]:
        """The command that runs ``words`` in it: with no network, or in a lab's."""
        way = ["nsenter", f"--net={network}", "unshare"] if network else ["unshare", "--net"]
        shared = " ".join(map(str, self.shared))
        return [*way, "--mount", "sh", "-ec", _ENTER, "sh", str(self.root), shared, *map(str, words)]

    def run(self, *words: object, network: Path | None = None) -> str:
        """Run it, and return its output; raises LabError."""
        return run(self.argv(*words, network=network), seconds=600).stdout


@contextlib.contextmanager
def clean(release: str, packages: Sequence[str], folder: Path, shared: Sequence[Path]) -> Iterator[System]:
    """A copy of its own of the least Debian with an ssh client and some packages."""

    def build(kept: Path) -> None:
        with rootfs.workplace(kept) as work:
            words = ["--quiet", "--variant=essential", f"--include={','.join(['openssh-client', *packages])}", release]
            run(["mmdebstrap", *words, work, debian.archive_address()], seconds=rootfs.BUILD_SECONDS)
            work.rename(kept)

    rootfs.install_programs()
    run(["cp", "-a", rootfs.kept(f"system-{release}", packages, build), folder], seconds=600)
    try:
        yield System(folder, shared)
    finally:
        run(["rm", "-rf", "--one-file-system", folder], seconds=600)
