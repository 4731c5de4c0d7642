"""Run commands against a local etcd cluster, and record them as Markdown."""

import contextlib
import json
import os
import re
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from lab.programs import run
from manual import terminal
from manual.pages import Bilingual
from requorum.base.runtime.polling import attempts
from requorum.features.rehearsal import cluster, wreck
from requorum.features.rehearsal.gateway import Gateway, b64


@dataclass(frozen=True, slots=True)
class Session:
    """A command runner that returns each command and its output as Markdown.

    - ``root``: the working directory
    - ``etcd_dir``: the directory of the etcd binaries
    - ``actual_values``: maps each path or port shown on the page to the one that is really used
    """

    root: Path
    etcd_dir: Path
    actual_values: Mapping[str, str]

    def requorum(self, command: str, exit_code: int = 0, *, show_confirmation: bool = True) -> str:
        """Run ``requorum COMMAND``, adding ``--yes --confirm`` if it would prompt.

        Raises RuntimeError if the command does not exit with ``exit_code``.
        """
        args = shlex.split(command)
        if args[0] in ("recover", "member", "cleanup", "fence"):
            options = args[1:] if args[0] == "recover" and "--source" not in args else []
            _, survey = terminal.run(["survey", *options, "-o", "json"], self.root, self.etcd_dir)
            args += ["--yes", "--confirm", json.loads(survey)["verdict"]["cluster"]]
        returncode, screen = terminal.run(args, self.root, self.etcd_dir)
        displayed_values = {actual: displayed for displayed, actual in self.actual_values.items()}
        output = _substitute(terminal.strip_colors(screen), displayed_values)
        if returncode != exit_code:
            raise RuntimeError(f"`requorum {command}` exited with {returncode} instead of {exit_code}:\n{output}")
        status = f"$ echo $?\n{exit_code}\n" if exit_code else ""
        return f"```console\n$ requorum {shlex.join(args) if show_confirmation else command}\n{output}\n{status}```"

    def shell(self, script: str, expected: str = "") -> str:
        """Run a bash script. Raises RuntimeError unless it succeeds and prints exactly ``expected``."""
        result = subprocess.run(
            ["/bin/bash", "-e"],
            input=_substitute(script, self.actual_values),
            cwd=self.root,
            env={"PATH": f"{self.etcd_dir}{os.pathsep}{os.defpath}"},
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        if result.returncode or result.stdout != expected:
            raise RuntimeError(
                f"this script failed or printed unexpected output:\n{script}\n{result.stdout}{result.stderr}"
            )
        return f"```sh\n{script}\n```" + (f"\n\n```text\n{expected}```" if expected else "")


def _substitute(text: str, replacements: Mapping[str, str]) -> str:
    return re.sub("|".join(map(re.escape, replacements)), lambda match: replacements[match[0]], text)


class Scene:
    """A three-member etcd cluster for a disaster page. ``blocks`` collects the page's text and command output."""

    def __init__(self, root: Path, etcd_dir: Path) -> None:
        self.root, self.etcd_dir = root, etcd_dir
        self.members = cluster.write_configs(root, 3, etcd_dir, "demo")
        self.running: list[subprocess.Popen[bytes]] = []
        self.blocks: list[Bilingual] = []
        self.acknowledged = 0
        self._session = Session(root, etcd_dir, {"/srv/etcd-demo": str(root)})
        (root / "inventory.yaml").chmod(0o644)

    def start(self, writes: int = 100) -> None:
        """Start the cluster and write test keys to it."""
        self.running += cluster.start(self.members, self.etcd_dir)
        for _ in range(writes):
            self.put(f"/registry/pods/{self.acknowledged}", "x" * 700)
            self.acknowledged += 1

    def put(self, key: str, value: str) -> None:
        """Write one key. Raises RequestFailed if etcd does not acknowledge the write."""
        with contextlib.closing(Gateway(self.members[0].client_url, timeout=30)) as gateway:
            gateway.call("/v3/kv/put", {"key": b64(key), "value": b64(value)})

    def kill(self) -> None:
        """Kill all members, after waiting for their dbs and WALs to converge so that the output is repeatable."""
        for _ in attempts(30, 0.1):
            disks = [wreck.read_position(member) for member in self.members]
            if len({index for disk in disks for index in (disk.consistent_index, disk.last_index)}) == 1:
                break
        cluster.kill_at_once(self.running)

    def save_snapshot(self) -> Path:
        """Save a snapshot as backup.db and return its path."""
        path = self.root / "backup.db"
        run([self.etcd_dir / "etcdctl", f"--endpoints={self.members[0].client_url}", "snapshot", "save", path])
        return path

    def explain(self, english: str, chinese: str) -> None:
        """Add a paragraph to the page."""
        self.blocks.append((english, chinese))

    def record(self, command: str, exit_code: int = 0) -> None:
        """Run ``requorum COMMAND``, check its exit code, and add its output to the page."""
        block = self._session.requorum(command, exit_code)
        self.blocks.append((block, block))

    def count_lost_writes(self) -> int:
        """Return the number of missing test keys. Raises RequestFailed if the cluster does not accept a new write."""
        self.put("/after", "x")
        with contextlib.closing(Gateway(self.members[0].client_url, timeout=30)) as gateway:
            request = {"key": b64("/registry/"), "range_end": b64("/registry0"), "count_only": True}
            return self.acknowledged - int(gateway.call("/v3/kv/range", request).get("count", 0))


@contextlib.contextmanager
def scratch_directory() -> Iterator[Path]:
    """Yield a temporary directory. On exit, kill the processes that use it, remove its mounts, and delete it."""
    # This path is as long as the one shown on the pages, so that lines wrap at the same places.
    root = Path(tempfile.mkdtemp(prefix="d", dir="/tmp"))
    try:
        yield root
    finally:
        cluster.kill_processes_under(root)
        for child in root.iterdir():
            if child.is_mount():
                run(["umount", "-l", child])
        shutil.rmtree(root)


@contextlib.contextmanager
def temporary_scene(etcd_dir: Path) -> Iterator[Scene]:
    """Yield a new scene. On exit, kill its processes and delete its files."""
    with scratch_directory() as root:
        scene = Scene(root, etcd_dir)
        try:
            yield scene
        finally:
            cluster.kill_at_once(scene.running)
