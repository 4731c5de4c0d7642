"""Build and cache the Debian bookworm root file system that all lab hosts share read-only."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from lab.programs import run
from requorum.features.rehearsal import debian

REQUIRED_PROGRAMS = {
    "systemd-nspawn": "systemd-container",
    "mmdebstrap": "mmdebstrap",
    "ssh": "openssh-client",
    "openssl": "openssl",
    "mkfs.ext4": "e2fsprogs",
    "mkfs.btrfs": "btrfs-progs",
    "ip": "iproute2",
}
"""The programs that the lab needs on this machine, mapped to their Debian packages."""

TEST_PROGRAMS = {"groff": "groff-base", "umoci": "umoci", "fish": "fish", "zsh": "zsh", "lsof": "lsof"}
"""The programs that only the tests need, mapped to their Debian packages."""

RELEASE = "bookworm"
PYTHON = "3.11"
"""The version of that release's Python."""
PACKAGES = (
    *("systemd", "systemd-sysv", "dbus", "openssh-server", "python3", "iproute2", "procps"),
    *("sudo", "mount", "util-linux"),
)
KUBELET = ("containerd", "runc", "iptables", "conntrack", "ethtool", "socat", "kmod", "containernetworking-plugins")
"""The extra packages for hosts that run a kubelet."""
ENGINES = {"podman": ("podman", "crun", "netavark", "slirp4netns", "uidmap"), "docker": ("docker.io", "iptables")}
"""The extra packages for hosts that run etcd in a container, by container engine."""
UPS = {"nut": ("nut-server", "nut-client"), "apcupsd": ("apcupsd",)}
CLOCKS = ("chrony", "libfaketime")
EXCLUDED_PATHS = ("/usr/share/doc/*", "/usr/share/man/*", "/usr/share/locale/*", "/usr/share/info/*")
MASKED_UNITS = (
    *("apt-daily.timer", "apt-daily-upgrade.timer", "dpkg-db-backup.timer", "e2scrub_all.timer", "fstrim.timer"),
    *("e2scrub_reap.service", "getty@tty1.service", "console-getty.service", "systemd-logind.service"),
)
"""Debian's default systemd units that lab hosts do not need."""
HOOKS = (
    'chroot "$1" useradd --system --home-dir /var/lib/etcd --no-create-home --shell /usr/sbin/nologin etcd',
    'chroot "$1" useradd --create-home --shell /bin/bash admin',
    "echo 'admin ALL=(ALL) NOPASSWD: ALL' >\"$1/etc/sudoers.d/admin\"",
    'chmod 0440 "$1/etc/sudoers.d/admin"',
    'rm -f "$1"/etc/ssh/ssh_host_*_key* "$1"/var/cache/apt/*.bin',
    f'chroot "$1" systemctl mask {" ".join(MASKED_UNITS)}',
)
"""The mmdebstrap hooks. They create users, mask unneeded units, and delete ssh keys that the hosts must not share."""
BUILD_SECONDS = 1800.0


def cache() -> Path:
    """Return the lab's directory in the user's cache."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "requorum" / "lab"


def install_programs(needed: Mapping[str, str] = REQUIRED_PROGRAMS) -> None:
    """Install the Debian package of each required program that is missing on this machine."""
    if all(map(shutil.which, needed)):
        return
    with locked("apt"):  # apt fails instead of waiting if two tests run it at once
        missing = sorted({package for program, package in needed.items() if not shutil.which(program)})
        if missing:
            print(f"installing {' '.join(missing)}", file=sys.stderr)
            env = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
            for args in (["update"], ["install", "-y", "--no-install-recommends", *missing]):
                with _no_service_starts():
                    run(["apt-get", "-qq", *args], seconds=BUILD_SECONDS, env=env)


@contextmanager
def _no_service_starts() -> Iterator[None]:
    """Keep packages from starting their services, unless this machine has its own policy (see invoke-rc.d(8))."""
    policy = Path("/usr/sbin/policy-rc.d")
    if os.path.lexists(policy):
        yield
        return
    policy.write_text("#!/bin/sh\nexit 101\n")
    try:
        policy.chmod(0o755)
        yield
    finally:
        policy.unlink()


@contextmanager
def locked(name: str) -> Iterator[None]:
    """Hold an exclusive interprocess lock in the cache directory."""
    cache().mkdir(parents=True, exist_ok=True)
    with (cache() / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def ensure_built(extra_packages: Sequence[str] = ()) -> Path:
    """Return the root file system with ``extra_packages`` installed, building it if needed. Safe to call concurrently."""
    packages = (*PACKAGES, *extra_packages)
    return cached_build(
        "rootfs", (RELEASE, *packages, *EXCLUDED_PATHS, *HOOKS), lambda directory: _build(directory, packages)
    )


def cached_build(name: str, recipe: Sequence[str], build: Callable[[Path], None]) -> Path:
    """Return a cached directory, calling ``build`` under a lock to create it if it is missing.

    ``recipe`` is hashed into the directory name, so any change to it triggers a rebuild.
    """
    directory = cache() / f"{name}-{hashlib.sha256(chr(10).join(recipe).encode()).hexdigest()[:12]}"
    if directory.is_dir():
        return directory
    with locked(name):
        if not directory.is_dir():
            build(directory)
    return directory


@contextmanager
def build_directory(directory: Path) -> Iterator[Path]:
    """Yield an empty build directory next to ``directory``, replacing any left by a crash, and remove it afterward."""
    work = directory.with_name(directory.name + ".new")
    subprocess.run(["rm", "-rf", work], check=False, stdin=subprocess.DEVNULL)
    work.mkdir(parents=True)
    try:
        yield work
    finally:
        subprocess.run(["rm", "-rf", work], check=False, stdin=subprocess.DEVNULL)


def _build(directory: Path, packages: Sequence[str]) -> None:
    """Build the root file system in a temporary directory, then rename it to ``directory``.

    The caller must hold the cache lock, so an existing temporary directory can only be left over from a crash.
    """
    print(f"building the hosts' root file system and caching it in {directory} (takes about a minute)", file=sys.stderr)
    work = directory.with_name(directory.name + ".new")
    shutil.rmtree(work, ignore_errors=True)
    try:
        run(
            [
                *("mmdebstrap", "--quiet", "--mode=root", "--variant=minbase", f"--include={','.join(packages)}"),
                '--aptopt=Acquire::Languages "none"',
                *(f"--dpkgopt=path-exclude={path}" for path in EXCLUDED_PATHS),
                *(f"--customize-hook={hook}" for hook in HOOKS),
                *(RELEASE, work, debian.archive_address()),
            ],
            seconds=BUILD_SECONDS,
        )
        os.chmod(work, 0o755)  # noqa: S103 - the root of a file system
        work.rename(directory)
    finally:
        subprocess.run(["rm", "-rf", work], check=False, stdin=subprocess.DEVNULL)
