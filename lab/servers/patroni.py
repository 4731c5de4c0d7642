"""Run Debian's Patroni and PostgreSQL on loopback, as the user postgres. This needs root."""

import contextlib
import json
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from lab.machines import rootfs
from requorum.features.rehearsal import cluster

BIN = "/usr/lib/postgresql/15/bin"
SCOPE = "shop"
_ENV = {"PATH": f"{BIN}:/usr/bin:/bin", "LC_ALL": "C.UTF-8"}


class Node:
    """One Patroni and its PostgreSQL."""

    def __init__(self, root: Path, name: str, etcd_url: str) -> None:
        self.data, self.config, self.log = root / name, root / f"{name}.yml", root / f"{name}.log"
        self.port, api_port = cluster.free_ports(2)
        self._process: subprocess.Popen[bytes] | None = None
        api, address = f"127.0.0.1:{api_port}", f"127.0.0.1:{self.port}"
        settings = {
            "scope": SCOPE,
            "name": name,
            "restapi": {"listen": api, "connect_address": api},
            "etcd3": {"host": etcd_url.removeprefix("http://")},
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "dcs": {"ttl": 30, "loop_wait": 1, "retry_timeout": 10, "postgresql": {"use_pg_rewind": True}},
                "initdb": ["no-sync", {"auth": "trust"}],
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.data),
                "bin_dir": BIN,
                "pgpass": str(root / f"{name}.pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "parameters": {"unix_socket_directories": str(root), "shared_buffers": "16MB", "fsync": "off"},
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
            },
        }
        self.config.write_text(json.dumps(settings))
        shutil.chown(self.config, "postgres")

    def start(self) -> None:
        """Start Patroni, without waiting for it."""
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                ["patroni", str(self.config)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=_ENV,
                cwd=self.data.parent,
                user="postgres",
                group="postgres",
                extra_groups=[],
            )

    def stop(self) -> None:
        """Stop Patroni as its systemd unit does. It stops PostgreSQL."""
        if self._process:
            self._process.terminate()
            try:
                self._process.wait(120)
            finally:
                self._process.kill()

    def sql(self, statement: str) -> str | None:
        """Return the output of a statement, or None if it failed."""
        return _output("psql", "-XAt", "-h", "127.0.0.1", "-p", str(self.port), "-U", "postgres", "-c", statement)

    def ctl(self, *args: str) -> str | None:
        """Return the output of patronictl, or None if it failed."""
        return _output("patronictl", "-c", str(self.config), *args)


def _output(*argv: str) -> str | None:
    done = subprocess.run(argv, capture_output=True, text=True, env=_ENV, timeout=120, check=False)
    return None if done.returncode else done.stdout.strip()


@contextlib.contextmanager
def nodes(etcd_url: str, *names: str) -> Iterator[list[Node]]:
    """Yield nodes that are not started yet. Install the programs if they are missing."""
    rootfs.install_programs({"/usr/bin/patroni": "patroni", f"{BIN}/postgres": "postgresql-15"})
    with tempfile.TemporaryDirectory(prefix="patroni-") as root, contextlib.ExitStack() as stack:
        shutil.chown(root, "postgres")
        created = [Node(Path(root), name, etcd_url) for name in names]
        for node in created:
            stack.callback(node.stop)
        try:
            yield created
        except BaseException as err:
            for log in Path(root).glob("*.log"):
                err.add_note(f"{log.name}:\n{log.read_text()[-2500:]}")
            raise
