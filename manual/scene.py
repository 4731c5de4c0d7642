"""Three real etcd processes, and the page that is written while something happens to them."""

import contextlib
import json
import shlex
import shutil
import subprocess
import tempfile
import textwrap
import time
from collections.abc import Iterator
from pathlib import Path

from lab.programs import run
from manual import terminal
from manual.pages import Both
from requorum.rehearsal import cluster, wreck
from requorum.rehearsal.gateway import Gateway, b64

SHOWN_AS = "/srv/etcd-demo"


class Scene:
    """``blocks`` are the paragraphs so far."""

    def __init__(self, root: Path, etcd_dir: Path) -> None:
        self.root, self.etcd_dir = root, etcd_dir
        self.members = cluster.write_configs(root, 3, etcd_dir, "demo")
        self.running: list[subprocess.Popen[bytes]] = []
        self.blocks: list[Both] = []
        self.written = 0
        (root / "inventory.yaml").chmod(0o644)

    def start(self, writes: int = 100) -> None:
        """Start the cluster, and write to it."""
        self.running += cluster.start(self.members, self.etcd_dir)
        for _ in range(writes):
            self.put(f"/registry/pods/{self.written}", "x" * 700)
            self.written += 1

    def put(self, key: str, value: str) -> None:
        """One write; raises NoAnswer."""
        with contextlib.closing(Gateway(self.members[0].client_url, timeout=30)) as gateway:
            gateway.call("/v3/kv/put", {"key": b64(key), "value": b64(value)})

    def cut(self) -> None:
        """Kill every member once all disks say the same, so that each run of a story reads alike."""
        for _ in range(300):
            disks = [wreck.read_position(member) for member in self.members]
            if len({index for disk in disks for index in (disk.consistent_index, disk.last_index)}) == 1:
                break
            time.sleep(0.1)
        cluster.kill_at_once(self.running)

    def backup(self) -> Path:
        """Save a snapshot."""
        path = self.root / "backup.db"
        run([self.etcd_dir / "etcdctl", f"--endpoints={self.members[0].client_url}", "snapshot", "save", path])
        return path

    def say(self, english: str, chinese: str) -> None:
        """A paragraph."""
        self.blocks.append((english, chinese))

    def type(self, line: str, code: int = 0) -> None:
        """Run ``requorum LINE``, with consent where it would ask; raises RuntimeError for another exit code."""
        words = shlex.split(line)
        if words[0] in ("recover", "member"):
            named = words[1:] if words[0] == "recover" and "--source" not in words else []
            survey = terminal.run(["survey", *named, "-o", "json"], self.root)[1]
            words += ["--yes", "--confirm", json.loads(survey)["verdict"]["cluster"]]
        ended, screen = terminal.run(words, self.root)
        shown = terminal.plain(screen).replace(str(self.root), SHOWN_AS).splitlines()
        text = "\n".join(textwrap.fill(row, 80, break_long_words=False, break_on_hyphens=False) for row in shown)
        if ended != code:
            raise RuntimeError(f"requorum {line} ended with {ended}, not {code}:\n{text}")
        block = f"```console\n$ requorum {shlex.join(words)}\n{text}\n$ echo $?\n{code}\n```"
        self.say(block, block)

    def lost(self) -> int:
        """How many acknowledged writes the cluster lacks now; raises NoAnswer unless it takes another."""
        self.put("/after", "x")
        with contextlib.closing(Gateway(self.members[0].client_url, timeout=30)) as gateway:
            asked = {"key": b64("/registry/"), "range_end": b64("/registry0"), "count_only": True}
            return self.written - int(gateway.call("/v3/kv/range", asked).get("count", 0))


@contextlib.contextmanager
def scene(etcd_dir: Path) -> Iterator[Scene]:
    """One that leaves nothing behind. Its folder's name is as long as the one that is shown, so that lines break alike."""
    made = Scene(Path(tempfile.mkdtemp(prefix="d", dir="/tmp")), etcd_dir)
    try:
        yield made
    finally:
        cluster.kill_processes_under(made.root)
        for process in made.running:
            process.wait(30)
        for member in made.members:
            if member.directory.is_mount():
                run(["umount", "-l", member.directory])
        shutil.rmtree(made.root)
