"""A fake ``ssh`` that runs a command on a simulated host (:mod:`tests.damage.machines`).

    python ssh.py DIRECTORY [OPTION...] HOST COMMAND

Killing this process simulates a dropped connection: the remote command sees the end of its input, as it would under
sshd. While a host is up, DIRECTORY/HOST.pid holds the pid of its init process.
"""

import os
import subprocess
import sys
import threading
from pathlib import Path


def relay(source: int, target: int) -> None:
    """Copy bytes from ``source`` to ``target`` until either is closed, then close ``target``."""
    try:
        while raw := os.read(source, 1 << 16):
            while raw:
                raw = raw[os.write(target, raw) :]
    except OSError:
        pass
    os.close(target)


def main() -> int:
    """Run the command and return its exit status, or 255 if the host is down or goes down."""
    directory, (name, command) = sys.argv[1], sys.argv[-2:]
    try:
        pid = Path(directory, f"{name}.pid").read_text()
    except FileNotFoundError:
        os.write(2, f"ssh: connect to host {name} port 22: Connection refused\n".encode())
        return 255
    env = ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root"]
    argv = ["nsenter", "-t", pid, "-p", "-m", "env", "-i", *env, "sh", "-c", command]
    pipe = subprocess.PIPE
    child = subprocess.Popen(argv, stdin=pipe, stdout=pipe, stderr=pipe, start_new_session=True)
    assert child.stdin
    assert child.stdout
    assert child.stderr
    remote_stdin = os.dup(child.stdin.fileno())
    child.stdin.close()
    threading.Thread(target=relay, args=(0, remote_stdin), daemon=True).start()
    output_threads = [threading.Thread(target=relay, args=(child.stdout.fileno(), 1), daemon=True)]
    output_threads += [threading.Thread(target=relay, args=(child.stderr.fileno(), 2), daemon=True)]
    for thread in output_threads:
        thread.start()
    status = child.wait()
    for thread in output_threads:
        thread.join(5)  # a background process may keep the pipe open
    return status if os.path.exists(f"/proc/{pid}") else 255


if __name__ == "__main__":
    os._exit(main())
