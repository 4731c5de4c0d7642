"""Run Debian's sshd on loopback as an unprivileged user, without installing it or adding an account."""

import contextlib
import os
import secrets
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from lab.machines import rootfs
from lab.programs import run
from requorum.base.runtime.polling import wait_until
from requorum.features.rehearsal import debian
from requorum.features.rehearsal.cluster import free_ports
from requorum.hosts.system import commands
from requorum.inventory.backups import StoreSettings
from tests import unprivileged

PACKAGES = ("openssh-server", "libwrap0", "libnsl2", "libnss-wrapper", "busybox")
UTILITIES = ("sh", "env", "id", "cat", "head", "tail", "wc", "ls", "find", "stat", "mkdir", "mv", "rm", "rmdir", "sync")
UID = 64123


@dataclass(frozen=True)
class Sshd:
    """A server without Python. With ``env``, ssh knows it under three names.

    - ``vault``: has no sudo.
    - ``busybox``: has only BusyBox.
    - ``node``: has a stand-in for sudo, so it can be an inventory host.
    """

    root: Path
    port: int

    @property
    def env(self) -> dict[str, str]:
        return {"PATH": f"{self.root}/client:{os.environ['PATH']}"}

    def directory(self) -> Path:
        """Return a new path that the server's user can create."""
        return self.root / "home" / secrets.token_hex(6)

    def store(self, host: str = "vault") -> StoreSettings:
        return StoreSettings(url=f"{host}:{self.directory()}")


@contextlib.contextmanager
def running(*options: str) -> Iterator[Sshd]:
    """Run the server, with extra command-line ``options``. Requires root."""
    rootfs.install_programs({"ssh": "openssh-client"})
    with tempfile.TemporaryDirectory(prefix="sshd-", dir="/tmp") as name:
        root, port = Path(name), free_ports(1)[0]
        shutil.copytree(
            rootfs.cached_build("sshd", (rootfs.RELEASE, *PACKAGES), _fetch), root / "debian", symlinks=True
        )
        _configure(root, port)
        library = next(root.glob("debian/usr/lib/*/libnss_wrapper.so"))
        env = {
            "LD_LIBRARY_PATH": str(library.parent),
            "LD_PRELOAD": str(library),
            "NSS_WRAPPER_PASSWD": str(root / "passwd"),
            "NSS_WRAPPER_GROUP": "/etc/group",
        }
        argv = [root / "debian/usr/sbin/sshd", "-D", "-e", "-f", root / "sshd_config", *options]
        user = {"user": UID, "group": UID, "extra_groups": []}
        with (
            (root / "log").open("w") as log,
            subprocess.Popen(argv, env=env, stderr=log, preexec_fn=commands.die_with_parent, **user) as process,
        ):
            try:
                wait_until(lambda: process.poll() is not None or "listening" in (root / "log").read_text(), 60)
                assert process.poll() is None, (root / "log").read_text()
                yield Sshd(root, port)
            finally:
                process.kill()


def _configure(root: Path, port: int) -> None:
    hosts = ("vault", "busybox", "node")
    for name in ("home", "client", *hosts):
        (root / name).mkdir()
    for name in ("host_key", "key"):
        run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", root / name])
    for host in hosts:
        for name in UTILITIES:
            (root / host / name).symlink_to(root / "debian/bin/busybox" if host == "busybox" else shutil.which(name))
    unprivileged.write_sudo(root / "node")
    (root / "passwd").write_text("".join(f"{host}:x:{UID}:{UID}::{root}/home:/bin/sh\n" for host in hosts))
    (root / "known_hosts").write_text(f"store {(root / 'host_key.pub').read_text()}")
    (root / "sshd_config").write_text(
        f"ListenAddress 127.0.0.1:{port}\nHostKey {root}/host_key\nAuthorizedKeysFile {root}/key.pub\n"
        "PidFile none\nStrictModes no\nAuthenticationMethods publickey\nKexAlgorithms ecdh-sha2-nistp256\n"
        + "".join(f"Match User {host}\nSetEnv PATH={root}/{host}\n" for host in hosts)
    )
    (root / "ssh_config").write_text(
        f"HostName 127.0.0.1\nPort {port}\nIdentityFile {root}/key\nIdentityAgent none\nHostKeyAlias store\n"
        f"UserKnownHostsFile {root}/known_hosts\n" + "".join(f"Host {host}\nUser {host}\n" for host in hosts)
    )
    (root / "client/ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {root}/ssh_config "$@"\n')
    (root / "client/ssh").chmod(0o755)
    run(["chown", "-hR", f"{UID}:{UID}", root])


def _fetch(directory: Path) -> None:
    with rootfs.build_directory(directory) as work:
        debian.unpack(work, rootfs.RELEASE, PACKAGES, work / "unpacked")
        (work / "unpacked").rename(directory)
