"""A signal at any moment ends a command, and leaves no copy of the data behind."""

import os
import signal
import subprocess
import sys
import textwrap
import time
from random import Random

import pytest

from tests.cli.process import scaled_timeout, wait_until
from tests.features.backups import recovery_site
from tests.features.backups.recovery_site import new_key

sites = recovery_site.sites
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
SECRET = b"/history/"
"""The start of every key that the clusters hold."""

PROGRAM = """
import os, signal, sys, threading, time
from pathlib import Path
from requorum.base.runtime import private_dirs
from requorum.hosts import interrupts

def main():
    try:
        with private_dirs.create("copy-", Path.cwd()):
{body}
    except KeyboardInterrupt:
        print("unwound", "slow" in sys.modules)
        sys.exit(130)

interrupts.run_program(main, lambda: print("ended", flush=True))
"""


def run_program(directory, body, **more):
    script = PROGRAM.format(body=textwrap.indent(textwrap.dedent(body), " " * 12))
    argv = [sys.executable, "-B", "-c", script]
    done = subprocess.run(argv, cwd=directory, capture_output=True, text=True, timeout=scaled_timeout(30), **more)
    assert not [*directory.glob("copy-*")]
    return done.returncode, done.stdout.strip()


@pytest.mark.parametrize("number", SIGNALS)
def test_signal_during_an_import_waits_for_its_end(tmp_path, number):
    (tmp_path / "slow.py").write_text(f"import signal, time\nsignal.raise_signal({number.value})\ntime.sleep(0.1)\n")
    assert run_program(tmp_path, "import slow; time.sleep(60)") == (130, "unwound True")


@pytest.mark.parametrize(("context", "code"), [("interrupts.handling()", 130), ("interrupts.stopping_with(int)", 7)])
def test_command_that_does_not_stop_is_ended(tmp_path, context, code):
    body = f"""
    interrupts.GRACE_SECONDS = interrupts.RUN_GRACE_SECONDS = 0.1
    with {context}:
        try:
            signal.raise_signal(signal.SIGTERM)
        finally:
            time.sleep(60)
    """
    assert run_program(tmp_path, body) == (code, "ended")


def test_stuck_thread_does_not_delay_the_exit(tmp_path):
    body = """
    interrupts.GRACE_SECONDS = 0.5
    threading.Thread(target=time.sleep, args=(60,)).start()
    sys.stdout.reconfigure(line_buffering=True)
    signal.raise_signal(signal.SIGINT)
    """
    assert run_program(tmp_path, body) == (130, "unwound False")


def test_ignored_signal_stays_ignored(tmp_path):
    def nohup():
        signal.signal(signal.SIGHUP, signal.SIG_IGN)

    assert run_program(tmp_path, "signal.raise_signal(signal.SIGHUP)", preexec_fn=nohup) == (0, "")


def plaintext_under(directory):
    files = (path for path in directory.rglob("*") if path.is_file() and not path.is_symlink())
    return [path for path in files if SECRET in path.read_bytes()]


def is_busy(state):
    """Return whether a process of this operator still runs, such as a fleet's worker."""
    wanted = f"REQUORUM_STATE_DIR={state}\0".encode()
    for entry in filter(str.isdigit, os.listdir("/proc")):
        try:
            with open(f"/proc/{entry}/environ", "rb") as environ, open(f"/proc/{entry}/cmdline", "rb") as command:
                if wanted in environ.read() and b"python" in command.read().partition(b"\0")[0]:
                    return True
        except OSError:
            continue
    return False


@pytest.mark.slow
@pytest.mark.etcd
@pytest.mark.parametrize("count", [2, 50])
@pytest.mark.parametrize("command", ["backup create", "salvage", "recover", "fleet recover"])
def test_signals_at_random_moments(sites, tmp_path, command, count):
    site, (encrypt, key), rng = sites(), new_key(tmp_path / "key"), Random(os.environ.get("REQUORUM_SEED", command))
    scratch, state = tmp_path / "scratch", site.requorum.state
    scratch.mkdir()
    site.requorum.more = {"TMPDIR": str(scratch), "REQUORUM_TEST_FORK": "0"}  # a signal may come during the imports
    site.configure(stores=[tmp_path / "store"], recipients=[encrypt[1]])
    path, keys = site.back_up()
    assert SECRET in site.cluster.db.read_bytes()
    (fleet := tmp_path / "fleet.yaml").write_text(f"fleet: test\nclusters: [{site.cluster.inventory}]\n")
    words = {
        "backup create": ["backup", "create", *site.hosts],
        "salvage": ["salvage", path, *key, *site.hosts, "-o", scratch / "salvaged.db"],
        "recover": ["recover", *key, *site.hosts, "--yes", "--confirm", "prod-00000000"],
        "fleet recover": ["fleet", "recover", "-f", fleet, *key, "--yes", "--confirm", "test"],
    }[command]

    def attempt(seconds):
        """Run the command, send a signal after ``seconds``, and return whether it was still running."""
        if "recover" in command:
            site.wipe()
            for directory in ("runs", "records", "fleets"):
                subprocess.run(["rm", "-rf", state / directory], check=True)
        child, number = site.requorum.start(*words), rng.choice(SIGNALS)
        try:
            child.wait(seconds)
        except subprocess.TimeoutExpired:
            child.send_signal(number)
        running = child.poll() is None
        _, err = child.communicate(timeout=scaled_timeout(20))
        wait_until(lambda: not is_busy(state), "the workers have ended", 60)
        before_our_code = err.startswith(("Could not import runpy", "Fatal Python error: init_"))
        assert child.returncode in (0, 3, 4, 7, 130, -number) or before_our_code, err
        (scratch / "salvaged.db").unlink(missing_ok=True)
        assert not [*plaintext_under(state), *plaintext_under(scratch), *plaintext_under(tmp_path / "store")], err
        return running

    began = time.monotonic()
    attempt(scaled_timeout(60))
    duration, sent = time.monotonic() - began, 0
    while sent < count:
        sent += attempt(rng.uniform(0, duration))
    if "recover" in command:
        site.wipe()
        site.json("restore", path, *key, *site.yes)
    assert site.served() == keys


@pytest.mark.parametrize("as_json", [False, True])
def test_signal_while_a_progress_line_is_written(tmp_path, as_json):
    body = f"""
    import io
    from requorum.cli import log
    from requorum.cli.render.progress import TextProgress

    class Terminal(io.RawIOBase):
        writable = lambda self: True

        def write(self, data):
            if bytes(data).startswith(b"phase"):
                signal.raise_signal(signal.SIGINT)
            return os.write(1, data)

    if {as_json}:
        log.use_json()
    sys.stderr = io.TextIOWrapper(io.BufferedWriter(Terminal()), line_buffering=True)
    with TextProgress() as progress:
        print("phase", file=sys.stderr)
    print(progress.interrupted())
    """
    code, output = run_program(tmp_path, body)
    line, announcement, interrupted = output.splitlines()
    assert (code, line, interrupted) == (0, "phase", "True")
    assert "press Ctrl-C again" in announcement


def test_error_that_an_interrupt_causes_is_not_reported_as_a_bug(tmp_path):
    body = """
    from requorum.cli import main as program

    @program.cli.result_callback()
    def release_too_early(*_, **__):
        try:
            signal.raise_signal(signal.SIGINT)
        finally:
            threading.Lock().release()

    sys.argv = ["requorum", "runs"]
    program.main()
    """
    assert run_program(tmp_path, body, env={**os.environ, "REQUORUM_STATE_DIR": str(tmp_path)})[0] == 130
