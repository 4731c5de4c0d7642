"""ssh and sudo as they are out there, on a real sshd: each works, or gets one message that says what to do.

The host is the lab's root file system with nothing but sshd running in it: what etcd does there is for other tests.
"""

import re
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import pytest

from lab import rootfs
from requorum.errors import Unreachable
from requorum.hosts.connection import Connections
from requorum.hosts.ssh import client, known_hosts
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import files, net

pytestmark = pytest.mark.timeout(900)

SUDOERS = "/etc/sudoers.d/odd"
NOISE = "echo hello; echo -n no line end; echo watch out >&2"
PASSWD = Path("/etc/passwd")


@dataclass(frozen=True, kw_only=True)
class Row:
    """``setup`` is done on the host by root, ``sshd`` are settings of its sshd, ``args`` the operator's own for ssh. ``says``: it
    cannot work, and this is said; where it is empty, it works. ``bare``: there is no Python there."""

    setup: str = ":"
    sshd: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    address: str = "127.0.0.1"
    says: tuple[str, ...] = ()
    bare: bool = False


GERMAN = "SetEnv=LANG=de_DE.UTF-8 LC_ALL=de_DE.UTF-8"
NO_PYTHON = "rm /usr/bin/python3*"
ROWS = {
    "plain": Row(),
    "requiretty": Row(setup=f"echo Defaults requiretty > {SUDOERS}", says=("must have a tty", "!requiretty")),
    "a password": Row(
        setup=f"echo 'admin ALL=(ALL) ALL' > {SUDOERS}", says=("password is required", "--ask-become-pass")
    ),
    "secure_path": Row(setup=f"echo 'Defaults secure_path=/usr/sbin:/usr/bin:/sbin:/bin' > {SUDOERS}"),
    "noexec /tmp": Row(setup="mount -t tmpfs -o noexec tmpfs /tmp"),
    "noise": Row(setup=f"echo Beware > /etc/banner; echo '{NOISE}' > ~admin/.bashrc", sshd=("Banner=/etc/banner",)),
    "noise without Python": Row(setup=f"{NO_PYTHON}; echo '{NOISE}' > ~admin/.bashrc", bare=True),
    "one session": Row(sshd=("MaxSessions=1",)),
    "one session without Python": Row(setup=NO_PYTHON, sshd=("MaxSessions=1",), bare=True),
    "another language": Row(
        setup=f"echo 'admin ALL=(ALL) ALL' > {SUDOERS}", sshd=(GERMAN,), says=("--ask-become-pass",)
    ),
    "IPv6": Row(address="::1"),
    "a ControlMaster": Row(args=("-oControlMaster=auto", "-oControlPersist=2", "-S", "{folder}/own")),
    "another host key": Row(
        args=("-oUserKnownHostsFile={folder}/other",), says=("verification failed", "ssh-keygen -R")
    ),
}


class Host:
    """A root file system of its own, over the lab's; gone with the test."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.root = folder, folder / "over/root"
        self.port = 0

    def up(self) -> None:
        """Mount it, and let the operator in as admin."""
        over = self.folder / "over"
        over.mkdir()
        _run("mount", "-t", "tmpfs", "tmpfs", over)
        for name in ("upper", "work", "root"):
            (over / name).mkdir()
        layers = f"lowerdir={rootfs.ensure_built()},upperdir={over}/upper,workdir={over}/work"
        _run("mount", "-t", "overlay", "overlay", "-o", layers, self.root)
        _run("mount", "-t", "proc", "proc", self.root / "proc")
        _run("mount", "--bind", "/dev", self.root / "dev")
        for name in ("id", "host", "wrong"):
            _run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.folder / name)
        (self.root / "etc/ssh/key").write_bytes((self.folder / "host").read_bytes())
        (self.root / "home/admin/.ssh").mkdir()
        (self.root / "home/admin/.ssh/authorized_keys").write_bytes((self.folder / "id.pub").read_bytes())
        self.sh("mkdir -p /run/sshd; chown -R admin ~admin/.ssh; chmod 0700 ~admin/.ssh; chmod 0600 /etc/ssh/key")

    def sh(self, script: str) -> None:
        """Run a script there, as root."""
        _run("chroot", self.root, "sh", "-ec", script)

    def down(self) -> None:
        """Unmount it all."""
        subprocess.run(["umount", "-R", "-l", self.folder / "over"], check=False, timeout=60)

    @contextmanager
    def sshd(self, address: str, options: Sequence[str]) -> Iterator[None]:
        """sshd, once it listens; the host's key is known to the operator, and another one in a file beside."""
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as free:
            free.bind((address, 0))
            self.port = free.getsockname()[1]
        for name, key in (("known", "host"), ("other", "wrong")):
            (self.folder / name).write_text(f"[{address}]:{self.port} {(self.folder / f'{key}.pub').read_text()}")
        listen = f"ListenAddress={f'[{address}]' if ':' in address else address}:{self.port}"
        words = [word for one in (listen, "HostKey=/etc/ssh/key", *options) for word in ("-o", one)]
        child = subprocess.Popen(["chroot", self.root, "/usr/sbin/sshd", "-D", "-e", *words], stderr=subprocess.DEVNULL)
        try:
            deadline = time.monotonic() + 60
            while True:
                try:
                    socket.create_connection((address, self.port), timeout=5).close()
                    break
                except OSError:
                    assert child.poll() is None, "sshd did not start"
                    assert time.monotonic() < deadline, "sshd does not listen"
                    time.sleep(0.05)
            yield
        finally:
            child.terminate()
            child.wait(60)


def _run(*words: str | Path) -> str:
    return subprocess.run(words, check=True, capture_output=True, text=True, timeout=300).stdout


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    """A host for one row."""
    made = Host(tmp_path)
    try:
        made.up()
        yield made
    finally:
        made.down()


@pytest.mark.parametrize("name", ROWS)
def test_ssh_and_sudo(host: Host, name: str) -> None:
    """Calls and files go through as root, or one message says what is in the way, and what to do."""
    row = ROWS[name]
    host.sh(row.setup)
    own = [argument.replace("{folder}", str(host.folder)) for argument in row.args]
    known = (
        "-oIdentitiesOnly=yes",
        "-oGlobalKnownHostsFile=/dev/null",
        f"-oUserKnownHostsFile={host.folder / 'known'}",
    )
    with host.sshd(row.address, row.sshd):
        address = Address(
            host=row.address, port=host.port, user="admin", key=str(host.folder / "id"), ssh_args=(*own, *known)
        )
        with Connections({"node1": address}) as connections:
            connection = connections["node1"]
            if row.says:
                with pytest.raises(Unreachable) as caught:
                    connection.call(net.read_clock)
                assert all(one in f"{caught.value.message} ({caught.value.hint})" for one in row.says)
                return
            assert connection.call(net.read_clock) > 0
            assert connection.has_python != row.bare
            with connection.append_to("/root/sent") as file:
                file.write(b"\0\xff\n" * 100_000)
            assert connection.call(files.read_file, Path("/root/sent")) == b"\0\xff\n" * 100_000
            with connection.read_from(str(PASSWD), 0) as file:
                assert file.read() == (host.root / "etc/passwd").read_bytes()


@pytest.mark.parametrize(("setup", "calls"), [(":", 1), (NO_PYTHON, 2)], ids=["python", "no python"])
def test_sudo_that_cannot_resolve_its_host(host: Host, setup: str, calls: int) -> None:
    """The real sudo's complaint is passed on once, and its log shows how rarely it is called."""
    host.sh(f"{setup}; echo 'hosts: files' > /etc/nsswitch.conf; : > /etc/hosts")
    host.sh(f"echo 'Defaults fqdn, logfile=/root/sudo.log, loglinelen=0' > {SUDOERS}")
    told: list[str] = []
    with host.sshd("127.0.0.1", ()):
        known = (f"-oUserKnownHostsFile={host.folder / 'known'}",)
        address = Address(host="127.0.0.1", port=host.port, user="admin", key=str(host.folder / "id"), ssh_args=known)
        with Connections({"node1": address}, notify=told.append) as connections:
            assert all(connections["node1"].call(net.read_clock) > 0 for _ in range(10))
            assert connections.sudo_unresolved("node1")
    assert len(told) == 1
    assert (host.root / "root/sudo.log").read_text().count("COMMAND=") == calls


def test_through_a_bastion(host: Host) -> None:
    """ssh goes through another host, with that one's own user and key; nobody has set anything up for it."""
    known = f"-oUserKnownHostsFile={host.folder / 'known'}"
    with host.sshd("127.0.0.1", ()):
        bastion = Address(
            host="127.0.0.1", port=host.port, user="admin", key=str(host.folder / "id"), ssh_args=(known,)
        )
        address = replace(bastion, ssh_args=(known, "-oHostKeyAlias=behind"), via=bastion)
        with (host.folder / "known").open("a") as file:
            file.write(f"behind {(host.folder / 'host.pub').read_text()}")
        written = ("-o", f"ProxyCommand={client.proxy_command(bastion)}")  # as init writes it down
        ways = {"node1": address, "node2": replace(address, via=None, ssh_args=(*written, *address.ssh_args))}
        with Connections(ways) as connections:
            assert all(connections[name].call(net.read_clock) > 0 for name in ways)


def test_host_keys_that_nobody_has_recorded(host: Host) -> None:
    """They are shown in one question, and recorded where ssh looks for them; who says no is where they were."""
    fresh, asked = host.folder / "home/known", []

    def answer(text: str, *, yes: bool) -> bool:
        asked.append(text)
        return yes

    with host.sshd("127.0.0.1", ()):
        own = ("-oGlobalKnownHostsFile=/dev/null", f"-oUserKnownHostsFile={fresh}")
        one = Address(host="127.0.0.1", port=host.port, user="admin", key=str(host.folder / "id"), ssh_args=own)
        addresses = {"node1": one, "node2": replace(one, ssh_args=(*own, "-oHostKeyAlias=two"))}
        known_hosts.confirm_new_keys(addresses, partial(answer, yes=False))
        assert not fresh.exists()
        fresh.parent.mkdir()
        fresh.write_text("other ssh-ed25519 AAAA")  # with no line end
        with Connections(addresses) as connections, pytest.raises(Unreachable, match=r"(?i)host key verification"):
            connections["node1"].call(net.read_clock)
        known_hosts.confirm_new_keys(addresses, partial(answer, yes=True))
        (fingerprint,) = re.findall(r"SHA256:\S+", _run("ssh-keygen", "-l", "-f", host.folder / "host.pub"))
        assert [text.count(f"ED25519 {fingerprint}") for text in asked] == [2, 2]
        assert fresh.read_text().startswith("other ssh-ed25519 AAAA\n")
        with Connections(addresses) as connections:
            assert all(connections[name].call(net.read_clock) > 0 for name in addresses)
        known_hosts.confirm_new_keys(addresses, partial(answer, yes=True))
        assert len(asked) == 2, "what is known is not asked about"
