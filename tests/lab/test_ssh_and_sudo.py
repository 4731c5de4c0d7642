"""Common ssh and sudo configurations on a real sshd. Each one works, or fails with a message that says what to do.

The host is the lab's root file system with only sshd running.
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

from lab.machines import rootfs
from requorum.base.errors import Unreachable
from requorum.hosts.connection import Connections
from requorum.hosts.ssh import client, known_hosts
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import files, net

pytestmark = pytest.mark.timeout(900)

SUDOERS = "/etc/sudoers.d/odd"
NOISE = "echo hello; echo -n no line end; echo watch out >&2"
PASSWD = Path("/etc/passwd")


@dataclass(frozen=True, kw_only=True)
class SshCase:
    """An ssh and sudo configuration, and its expected result.

    - ``setup``: a script to run on the host as root
    - ``sshd``: options for the host's sshd
    - ``args``: the operator's ssh arguments
    - ``error_phrases``: phrases that the error must contain, or empty if the connection must work
    - ``no_python``: whether the host lacks Python
    """

    setup: str = ":"
    sshd: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    address: str = "127.0.0.1"
    error_phrases: tuple[str, ...] = ()
    no_python: bool = False


GERMAN = "SetEnv=LANG=de_DE.UTF-8 LC_ALL=de_DE.UTF-8"
NO_PYTHON = "rm /usr/bin/python3*"
CASES = {
    "plain": SshCase(),
    "requiretty": SshCase(
        setup=f"echo Defaults requiretty > {SUDOERS}", error_phrases=("must have a tty", "!requiretty")
    ),
    "a password": SshCase(
        setup=f"echo 'admin ALL=(ALL) ALL' > {SUDOERS}", error_phrases=("password is required", "--ask-become-pass")
    ),
    "secure_path": SshCase(setup=f"echo 'Defaults secure_path=/usr/sbin:/usr/bin:/sbin:/bin' > {SUDOERS}"),
    "noexec /tmp": SshCase(setup="mount -t tmpfs -o noexec tmpfs /tmp"),
    "noise": SshCase(setup=f"echo Beware > /etc/banner; echo '{NOISE}' > ~admin/.bashrc", sshd=("Banner=/etc/banner",)),
    "noise without Python": SshCase(setup=f"{NO_PYTHON}; echo '{NOISE}' > ~admin/.bashrc", no_python=True),
    "one session": SshCase(sshd=("MaxSessions=1",)),
    "one session without Python": SshCase(setup=NO_PYTHON, sshd=("MaxSessions=1",), no_python=True),
    "another language": SshCase(
        setup=f"echo 'admin ALL=(ALL) ALL' > {SUDOERS}", sshd=(GERMAN,), error_phrases=("--ask-become-pass",)
    ),
    "IPv6": SshCase(address="::1"),
    "a ControlMaster": SshCase(args=("-oControlMaster=auto", "-oControlPersist=2", "-S", "{directory}/own")),
    "another host key": SshCase(
        args=("-oUserKnownHostsFile={directory}/other",), error_phrases=("verification failed", "ssh-keygen -R")
    ),
}


class Host:
    """A temporary overlay on the lab's root file system."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.root = directory, directory / "over/root"
        self.port = 0

    def up(self) -> None:
        """Mount the overlay, and authorize the operator's key for the user admin."""
        overlay = self.directory / "over"
        overlay.mkdir()
        _run("mount", "-t", "tmpfs", "tmpfs", overlay)
        for name in ("upper", "work", "root"):
            (overlay / name).mkdir()
        layers = f"lowerdir={rootfs.ensure_built()},upperdir={overlay}/upper,workdir={overlay}/work"
        _run("mount", "-t", "overlay", "overlay", "-o", layers, self.root)
        _run("mount", "-t", "proc", "proc", self.root / "proc")
        _run("mount", "--bind", "/dev", self.root / "dev")
        for name in ("id", "host", "wrong"):
            _run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.directory / name)
        (self.root / "etc/ssh/key").write_bytes((self.directory / "host").read_bytes())
        (self.root / "home/admin/.ssh").mkdir()
        (self.root / "home/admin/.ssh/authorized_keys").write_bytes((self.directory / "id.pub").read_bytes())
        self.sh("mkdir -p /run/sshd; chown -R admin ~admin/.ssh; chmod 0700 ~admin/.ssh; chmod 0600 /etc/ssh/key")

    def sh(self, script: str) -> None:
        """Run a script on the host as root."""
        _run("chroot", self.root, "sh", "-ec", script)

    def down(self) -> None:
        """Unmount the overlay."""
        subprocess.run(["umount", "-R", "-l", self.directory / "over"], check=False, timeout=60)

    @contextmanager
    def sshd(self, address: str, options: Sequence[str]) -> Iterator[None]:
        """Run sshd during the block. The file ``known`` holds its host key, and ``other`` holds a wrong one."""
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as free:
            free.bind((address, 0))
            self.port = free.getsockname()[1]
        for name, key in (("known", "host"), ("other", "wrong")):
            (self.directory / name).write_text(f"[{address}]:{self.port} {(self.directory / f'{key}.pub').read_text()}")
        listen = f"ListenAddress={f'[{address}]' if ':' in address else address}:{self.port}"
        args = [word for option in (listen, "HostKey=/etc/ssh/key", *options) for word in ("-o", option)]
        child = subprocess.Popen(["chroot", self.root, "/usr/sbin/sshd", "-D", "-e", *args], stderr=subprocess.DEVNULL)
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


def _run(*args: str | Path) -> str:
    return subprocess.run(args, check=True, capture_output=True, text=True, timeout=300).stdout


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    """A new host for each test."""
    new_host = Host(tmp_path)
    try:
        new_host.up()
        yield new_host
    finally:
        new_host.down()


@pytest.mark.parametrize("name", CASES)
def test_configuration_works_or_fails_with_advice(host: Host, name: str) -> None:
    row = CASES[name]
    host.sh(row.setup)
    ssh_args = [argument.replace("{directory}", str(host.directory)) for argument in row.args]
    known = (
        "-oIdentitiesOnly=yes",
        "-oGlobalKnownHostsFile=/dev/null",
        f"-oUserKnownHostsFile={host.directory / 'known'}",
    )
    with host.sshd(row.address, row.sshd):
        address = Address(
            host=row.address, port=host.port, user="admin", key=str(host.directory / "id"), ssh_args=(*ssh_args, *known)
        )
        with Connections({"node1": address}) as connections:
            connection = connections["node1"]
            if row.error_phrases:
                with pytest.raises(Unreachable) as caught:
                    connection.call(net.read_clock)
                assert all(phrase in f"{caught.value.message} ({caught.value.hint})" for phrase in row.error_phrases)
                return
            assert connection.call(net.read_clock) > 0
            assert connection.has_python != row.no_python
            with connection.append_to("/root/sent") as file:
                file.write(b"\0\xff\n" * 100_000)
            assert connection.call(files.read_file, Path("/root/sent")) == b"\0\xff\n" * 100_000
            with connection.read_from(str(PASSWD), 0) as file:
                assert file.read() == (host.root / "etc/passwd").read_bytes()


@pytest.mark.parametrize(("setup", "calls"), [(":", 1), (NO_PYTHON, 2)], ids=["python", "no python"])
def test_sudo_hostname_warning_is_reported_once(host: Host, setup: str, calls: int) -> None:
    """sudo's log also shows that it is not invoked for every call."""
    host.sh(f"{setup}; echo 'hosts: files' > /etc/nsswitch.conf; : > /etc/hosts")
    host.sh(f"echo 'Defaults fqdn, logfile=/root/sudo.log, loglinelen=0' > {SUDOERS}")
    notices: list[str] = []
    with host.sshd("127.0.0.1", ()):
        known = (f"-oUserKnownHostsFile={host.directory / 'known'}",)
        address = Address(
            host="127.0.0.1", port=host.port, user="admin", key=str(host.directory / "id"), ssh_args=known
        )
        with Connections({"node1": address}, notify=notices.append) as connections:
            assert all(connections["node1"].call(net.read_clock) > 0 for _ in range(10))
            assert connections.sudo_unresolved("node1")
    assert len(notices) == 1
    assert (host.root / "root/sudo.log").read_text().count("COMMAND=") == calls


def test_connection_through_a_bastion_needs_no_ssh_config(host: Host) -> None:
    known = f"-oUserKnownHostsFile={host.directory / 'known'}"
    with host.sshd("127.0.0.1", ()):
        bastion = Address(
            host="127.0.0.1", port=host.port, user="admin", key=str(host.directory / "id"), ssh_args=(known,)
        )
        address = replace(bastion, ssh_args=(known, "-oHostKeyAlias=behind"), via=bastion)
        with (host.directory / "known").open("a") as file:
            file.write(f"behind {(host.directory / 'host.pub').read_text()}")
        proxy_args = ("-o", f"ProxyCommand={client.proxy_command(bastion)}")  # the form that `init` saves
        addresses = {"node1": address, "node2": replace(address, via=None, ssh_args=(*proxy_args, *address.ssh_args))}
        with Connections(addresses) as connections:
            assert all(connections[name].call(net.read_clock) > 0 for name in addresses)


def test_unknown_host_keys_are_confirmed_in_one_prompt(host: Host) -> None:
    """Accepted keys are appended to the known hosts file. Declining changes nothing."""
    hosts_file, prompts = host.directory / "home/known", []

    def answer(text: str, *, yes: bool) -> bool:
        prompts.append(text)
        return yes

    with host.sshd("127.0.0.1", ()):
        ssh_args = ("-oGlobalKnownHostsFile=/dev/null", f"-oUserKnownHostsFile={hosts_file}")
        address = Address(
            host="127.0.0.1", port=host.port, user="admin", key=str(host.directory / "id"), ssh_args=ssh_args
        )
        addresses = {"node1": address, "node2": replace(address, ssh_args=(*ssh_args, "-oHostKeyAlias=two"))}
        known_hosts.confirm_new_keys(addresses, partial(answer, yes=False))
        assert not hosts_file.exists()
        hosts_file.parent.mkdir()
        hosts_file.write_text("other ssh-ed25519 AAAA")  # no trailing newline
        with Connections(addresses) as connections, pytest.raises(Unreachable, match=r"(?i)host key verification"):
            connections["node1"].call(net.read_clock)
        known_hosts.confirm_new_keys(addresses, partial(answer, yes=True))
        (fingerprint,) = re.findall(r"SHA256:\S+", _run("ssh-keygen", "-l", "-f", host.directory / "host.pub"))
        assert [text.count(f"ED25519 {fingerprint}") for text in prompts] == [2, 2]
        assert hosts_file.read_text().startswith("other ssh-ed25519 AAAA\n")
        with Connections(addresses) as connections:
            assert all(connections[name].call(net.read_clock) > 0 for name in addresses)
        known_hosts.confirm_new_keys(addresses, partial(answer, yes=True))
        assert len(prompts) == 2, "known keys must not prompt again"
