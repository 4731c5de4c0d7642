"""A terminal shows what a command is waiting for, without affecting prompts, pipes or logs."""

import json
import re
import signal
from pathlib import Path

import pytest

from requorum.cli.terminal import waiting
from requorum.etcd import checksum

from .process import argv, finding_codes, wait_until
from .slow_hosts import SlowHosts
from .terminal import Terminal

WAITING = r"waiting for node1, node2 \(\d+ s\): sudo"
HOSTS = ("--hosts", "node1,node2")


@pytest.fixture
def hosts(requorum, tmp_path):
    slow_hosts = SlowHosts(tmp_path / "bin", python=True)
    requorum.more = {"PATH": slow_hosts.path}
    slow_hosts.hold_sudo()
    yield slow_hosts
    slow_hosts.release_sudo()


def test_ctrl_c_at_a_prompt_starts_a_new_line(requorum):
    with Terminal(argv("on-call"), requorum.env) as terminal:
        terminal.expect("Inventory or hosts: ")
        # input() does not notice a signal that arrives between printing the prompt and blocking in read().
        status = Path(f"/proc/{terminal.child.pid}/status")
        wait_until(lambda: "(sleeping)" in status.read_text(), "the prompt waits for input")
        terminal.child.send_signal(signal.SIGINT)
        code, lines = terminal.end()
    assert code == 130
    assert "error: interrupted" in lines


def test_a_slow_sudo_is_named_on_terminals_only(requorum, hosts, tmp_path):
    """The commands that must stay silent start first, so they have waited longest when the others show a status."""
    piped = requorum.start("survey", *HOSTS, "-o", "json")
    with Terminal(argv("--log-json", "survey", *HOSTS), requorum.env) as logged:
        wait_until(lambda: hosts.sudo_calls == 4, "sudo is called")
        with (
            Terminal(argv("init", *HOSTS, "--save", tmp_path / "saved"), requorum.env, columns=60) as erasing,
            Terminal(argv("check", *HOSTS), requorum.env, term="dumb") as dumb,
        ):
            erasing.expect(f"(?s){WAITING}.*{WAITING}")
            dumb.expect(WAITING)
            assert not logged.read(0)
            hosts.release_sudo()
            assert not re.search(WAITING, "\n".join(erasing.end()[1]))
            dumb.end()
            assert "\x1b" not in dumb.raw
        logged.end()
    out, err = piped.communicate(timeout=60)
    assert err == ""
    assert json.loads(out)
    assert hosts.sudo_calls == 8, "one for each host and command"


@pytest.mark.slow
def test_nothing_is_drawn_over_a_prompt_and_the_wait_after_it_is_shown(requorum, hosts):
    with Terminal(argv("survey", *HOSTS, "-K"), requorum.env) as terminal:
        terminal.expect("sudo password for the hosts: $")
        assert not terminal.read(waiting.QUIET_SECONDS + 0.5)
        terminal.type("secret")
        terminal.expect(WAITING)
        hosts.release_sudo()
        _, lines = terminal.end()
    assert lines[0] == "sudo password for the hosts: "
    assert "secret" not in terminal.raw


def test_sudo_without_dns_is_a_warning(requorum, hosts):
    hosts.release_sudo()
    hosts.break_dns()
    ended = requorum("check", "--ready", *HOSTS, "-o", "json", code=1, answers=True)
    for host in ("node1", "node2"):
        assert "sudo-unresolved" in finding_codes(json.loads(ended.out), "warning", host)
        assert len(re.findall(f"(?m)^warning: {host}: .*/etc/hosts", ended.err)) == 1


@pytest.mark.parametrize(("cpu", "packages_help"), [("", False), ("aarch64", True), ("s390x", False)])
def test_host_without_a_fast_crc_is_a_warning(requorum, hosts, cpu, packages_help):
    hosts.release_sudo()
    if cpu == "aarch64" == checksum.cpu_of_this_python():
        cpu = "x86_64"
    hosts.use_python_for(cpu or checksum.cpu_of_this_python())
    ended = requorum("check", "--ready", *HOSTS, "-o", "json", code=1, answers=True)
    for host in ("node1", "node2"):
        assert ("slow-crc" in finding_codes(json.loads(ended.out), "warning", host)) == bool(cpu)
        warnings = re.findall(f"(?m)^warning: {host}: WAL checksums.*", ended.err)
        assert [".pyz" in warning for warning in warnings] == ([packages_help] if cpu else [])
