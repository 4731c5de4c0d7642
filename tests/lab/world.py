"""A harness that runs requorum against a lab and checks the state of the hosts."""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Any

from lab import load
from lab.lab import Lab
from lab.machines import network
from lab.machines.host import Host
from lab.programs import LabError, path_without_venv
from lab.setups import containers, kubeadm
from lab.setups.kubespray import SERVICES
from requorum.etcd.mvcc import verify
from requorum.features.rehearsal.wreck import Fingerprint, fingerprint
from tests import suggested
from tests.cli.process import logged_error
from tests.cli.terminal import run_scripted
from tests.limits import scaled_timeout

from . import disk_damage
from .disk_damage import Disk, disk_of

COMMAND_SECONDS = 180.0
UNITS = "etc/systemd/system"
ENVIRONMENT = "etc/etcd.env"
MANIFESTS = "etc/kubernetes/manifests"
INITIAL_TOKEN = "k8s_etcd"
WRITES = 400


@dataclass(frozen=True)
class Ended:
    """The exit code and output of a requorum process."""

    code: int
    out: str
    err: str

    @property
    def answer(self) -> dict[str, Any]:
        """The parsed output of ``-o json``."""
        answer: dict[str, Any] = json.loads(self.out)
        return answer


@dataclass(kw_only=True)
class Child:
    """A running requorum process whose output goes to files."""

    words: str
    process: "subprocess.Popen[bytes]"
    state: Path
    out: Path
    err: Path
    known: int = 0

    def journal(self) -> list[dict[str, Any]]:
        """Return the complete journal lines in this process's state directory."""
        return journal_lines(self.state)

    def wait_for_step(self, kind: str, event: str = "begin") -> None:
        """Wait until a step of this kind records ``event``. Fail if the process exits first."""
        assert self.reaches(kind, event), f"exited before '{kind}' recorded {event}\n{self.err.read_text()[-3000:]}"

    def reaches(self, kind: str, event: str = "begin", seconds: float = 150.0) -> bool:
        """Wait until a step of this kind records ``event``, and return False if the process exits first.

        Journal lines written before the process started are ignored.
        """
        wanted, seconds = kind.replace(" ", "-"), scaled_timeout(seconds)
        deadline = time.monotonic() + seconds
        while True:
            ended = self.process.poll() is not None
            for line in self.journal()[self.known :]:
                if line["event"] == event and line["step"].split("/")[0].partition("-")[2] == wanted:
                    return True
            if ended:
                return False
            assert time.monotonic() < deadline, f"no '{kind}' within {seconds:.0f} s\n{self.err.read_text()[-3000:]}"
            time.sleep(0.005)

    def started_steps(self) -> set[str]:
        """Return the kinds of the steps that this process has started."""
        new_lines = self.journal()[self.known :]
        return {
            line["step"].split("/")[0].partition("-")[2].replace("-", " ")
            for line in new_lines
            if line["event"] == "begin"
        }

    def kill(self) -> None:
        """Send SIGKILL to the process, but not to its children."""
        with suppress(ProcessLookupError):
            self.process.send_signal(signal.SIGKILL)
        self.process.wait(10)

    def ssh_processes(self) -> list[tuple[int, str]]:
        """Return the pid and command line of each ssh child process."""
        processes = []
        for entry in Path("/proc").iterdir():
            if not entry.name.isdigit():
                continue
            with suppress(OSError):
                parent = int((entry / "stat").read_text().rsplit(")", 1)[1].split()[1])
                args = (entry / "cmdline").read_bytes().decode(errors="replace").split("\0")
                if parent == self.process.pid and args[0].endswith("ssh"):
                    processes.append((int(entry.name), " ".join(args)))
        return processes


@dataclass(frozen=True, kw_only=True)
class HostState:
    """The state of a host that a rollback must restore: data dir, WAL, configuration and enabled units."""

    data: Fingerprint
    wal: Fingerprint
    configuration: Fingerprint
    enabled: str


@dataclass(kw_only=True)
class World:
    """A lab, the writes made to it, and the requorum processes run against it."""

    lab: Lab
    folder: Path
    operations: list[Path] = field(default_factory=list)
    children: list[Child] = field(default_factory=list)
    machines: int = 1
    tokens: dict[str, str] = field(default_factory=dict)
    autostart_disabled: bool = False
    """Whether etcd is disabled at boot, so that dbs can be compared byte for byte. A failed start rewrites the db."""
    ansible: bool = False
    """Whether Ansible is on the operator's PATH, which adds a second to every command."""

    # -- hosts and disks

    @property
    def hosts(self) -> list[Host]:
        """The etcd hosts."""
        return self.lab.hosts

    def member(self, host: str) -> str:
        """Return the name of the member on a host. kubeadm uses the host name."""
        return host if self.in_pods else self.lab.host(host).etcd_name

    def disk(self, name: str) -> Disk:
        """Return the disk of the member on the named host."""
        return disk_of(self.lab.host(name), self.lab.options.wal_dir)

    @property
    def disks(self) -> dict[str, Disk]:
        """The members' disks by host name."""
        return {host.name: self.disk(host.name) for host in self.hosts}

    @property
    def in_pods(self) -> bool:
        """Whether etcd runs as a static pod."""
        return self.lab.options.kubeadm

    @property
    def unit(self) -> str:
        """The unit that starts etcd."""
        return "kubelet" if self.in_pods else "etcd"

    def no_autostart(self) -> None:
        """Stop etcd from starting at boot, like ``systemctl disable``. The hosts must be powered off."""
        for host in self.hosts:
            (host.root / UNITS / f"multi-user.target.wants/{self.unit}.service").unlink()
            containers.remove_docker_containers(host.root)
        self.autostart_disabled = True

    def delay_db_commits(self) -> None:
        """Let every db lag behind its WAL by up to a minute instead of 100 ms (``--backend-batch-interval``)."""
        for host in self.hosts:
            with (host.root / ENVIRONMENT).open("a") as file:
                file.write("ETCD_BACKEND_BATCH_INTERVAL=60s\nETCD_BACKEND_BATCH_LIMIT=1000000\n")
        for host in self.hosts:
            self.lab.ssh(host.name, "systemctl restart --no-block etcd")
        for host in self.hosts:
            self.lab.ssh(host.name, "systemctl start etcd")
        self.lab.wait_healthy()

    def fingerprint_dir(self, directory: Path) -> Fingerprint:
        """Fingerprint a directory, ignoring temporary files, lost+found and requorum's work directory."""
        files = {}
        # An etcd in a restart loop keeps creating and deleting .touch, to test whether it can write.
        for path, entry in fingerprint(directory, ignore=(".tmp", ".touch")).items():
            if path.split("/")[0] in (".requorum", "lost+found"):
                continue
            files[path] = entry
            if path.endswith("snap/db") and not self.autostart_disabled:
                db = verify.verify_db(str(directory / path))
                files[path] = (f"{db.hash:x} at {db.revision}", *entry[1:])
        return files

    def fingerprints(self) -> dict[str, Fingerprint]:
        """Fingerprint every member's data dir and WAL dir."""
        return {name: self._fingerprint_dirs(disk.data_dir, disk.wal_dir) for name, disk in self.disks.items()}

    def _fingerprint_dirs(self, data: Path, wal_dir: Path) -> Fingerprint:
        files = self.fingerprint_dir(data)
        if self.lab.options.wal_dir:
            files |= {f"WAL/{path}": entry for path, entry in self.fingerprint_dir(wal_dir).items()}
        return files

    def set_aside_data(self, run: str, name: str) -> Fingerprint:
        """Fingerprint the data that a run set aside on a host, with the same paths as :meth:`fingerprints`."""
        disk = self.disk(name)
        return self._fingerprint_dirs(
            work_directory(disk.data_dir) / run / "old", work_directory(disk.wal_dir) / run / "old-wal"
        )

    def host_states(self) -> dict[str, HostState]:
        """Return the state of each host that a rollback must restore."""
        states = {}
        for host in self.hosts:
            disk = self.disk(host.name)
            configuration = dict(fingerprint(host.root / UNITS))
            if self.in_pods:
                configuration |= fingerprint(host.root / "etc/kubernetes")
            else:
                environment = host.root / ENVIRONMENT
                info = environment.stat()
                configuration["etcd.env"] = (environment.read_text(), info.st_uid, info.st_gid, info.st_mode)
            for directory in (disk.data_dir, disk.wal_dir):
                stat = directory.stat()
                configuration[str(directory)] = (stat.st_uid, stat.st_gid, stat.st_mode)
            states[host.name] = HostState(
                data=self.fingerprint_dir(disk.data_dir),
                wal=self.fingerprint_dir(disk.wal_dir),
                configuration=configuration,
                enabled=self.lab.ssh(host.name, f"systemctl is-enabled {' '.join(self.units)}", check=False),
            )
        return states

    @property
    def units(self) -> list[str]:
        """The units of etcd and Kubernetes on a host."""
        if self.lab.options.kubespray:
            return ["etcd", "etcd-events", "kubelet"]
        return ["kubelet"] if self.in_pods else ["etcd", *SERVICES]

    # -- writers

    @contextmanager
    def writing(self, writes: int = WRITES, **options: Any) -> Iterator[Path]:
        """Run writers during the block, which starts once ``writes`` writes have been acknowledged."""
        operations_file = self.folder / f"operations-{len(self.operations)}.jsonl"
        self.operations.append(operations_file)
        child = load.start(self.lab, operations_file, **options)
        try:
            load.wait_for(operations_file, writes, seconds=scaled_timeout(60))
            yield operations_file
        finally:
            load.stop(child)

    def write_until_cut(self, writes: int = WRITES) -> None:
        """Cut the power to all hosts under load. Each writer stops at its first failed request."""
        with self.writing(writes, patience=1):
            self.lab.cut()

    # -- requorum

    @property
    def inventory(self) -> Path:
        """The path of the Kubespray inventory."""
        return self.lab.inventory / "hosts.yaml"

    @property
    def state(self) -> Path:
        """The state directory of the current operator's machine."""
        return self.folder / f"machine-{self.machines}"

    def another_machine(self) -> None:
        """Switch to a new state directory, as if later commands ran on a machine that has only the inventory."""
        self.machines += 1

    @property
    def env(self) -> dict[str, str]:
        """The operator's environment variables."""
        return {
            **os.environ,
            "REQUORUM_STATE_DIR": str(self.state),
            "NO_COLOR": "1",
            "PATH": f"{self.folder / 'bin'}{os.pathsep}{os.environ['PATH'] if self.ansible else path_without_venv()}",
        }

    def dialogue(self, args: Sequence[str], *script: tuple[str, str]) -> tuple[int, str]:
        """Run requorum on a terminal, answer its prompts, and return the exit code and the screen."""
        argv = [sys.executable, "-m", "requorum", *args, "-i", str(self.inventory)]
        return run_scripted(network.enter(self.lab.name, argv), self.env, script)

    def start(self, *args: object, inventory: bool = True, stdin: str = "", through: Sequence[object] = ()) -> Child:
        """Start requorum non-interactively on the operator's machine, with ``stdin`` as its input.

        ``through`` is a Python script that runs requorum, with its own arguments.
        """
        self.state.mkdir(exist_ok=True)
        number = len(self.children)
        out, err = self.folder / f"requorum-{number}.out", self.folder / f"requorum-{number}.err"
        argv = [sys.executable, *map(str, through or ("-m", "requorum.cli.main")), *(str(word) for word in args)]
        argv += ["-i", str(self.inventory)] if inventory else []
        known = len(journal_lines(self.state))
        with out.open("wb") as stdout, err.open("wb") as errors:
            process = subprocess.Popen(
                network.enter(self.lab.name, argv),
                stdin=subprocess.PIPE,
                stdout=stdout,
                stderr=errors,
                cwd=self.folder,
                env=self.env,
                start_new_session=bool(stdin),  # otherwise the password prompt would use the terminal
            )
        assert process.stdin is not None
        with suppress(BrokenPipeError):
            process.stdin.write(stdin.encode())
            process.stdin.close()
        child = Child(words=" ".join(argv), process=process, state=self.state, out=out, err=err, known=known)
        self.children.append(child)
        return child

    def end(
        self,
        child: Child,
        *,
        codes: Sequence[int] = (0,),
        seconds: float = COMMAND_SECONDS,
        no_error_line: bool = False,
    ) -> Ended:
        """Wait for the process to exit, and check its exit code and the format of its messages.

        Pass ``no_error_line`` if no ``error:`` line is expected, as when the exit code is the result of a check.
        """
        seconds = scaled_timeout(seconds)
        try:
            child.process.wait(seconds)
        except subprocess.TimeoutExpired:
            child.process.kill()
            child.process.wait(10)
            raise AssertionError(f"requorum did not exit within {seconds:.0f} s\n{self.diagnosis(child)}") from None
        ended = Ended(child.process.returncode, child.out.read_text(), child.err.read_text())
        output = ended.err + ended.out
        assert ended.code in codes, f"exit code {ended.code}, not {codes}\n{self.diagnosis(child)}"
        suggested.check(ended.out, ended.err)
        assert "Traceback" not in output, output
        assert "bug in requorum" not in output, output
        messages = [line for line in ended.err.splitlines() if line.startswith("error: ")]
        assert len(messages) == (0 if no_error_line or ended.code in (0, 3) else 1), ended.err
        return ended

    def requorum(self, *args: object, codes: Sequence[int] = (0,), seconds: float = COMMAND_SECONDS) -> Ended:
        """Run requorum, and wait for it to exit."""
        return self.end(self.start(*args), codes=codes, seconds=seconds)

    def fails(self, error, *args, code=4):
        """Run a command that must end with the error code ``error``."""
        return logged_error(self.end(self.start("--log-json", *args), codes=(code,), no_error_line=True), error)

    def survey(self, *args: object) -> dict[str, Any]:
        """Run a survey, and return its report."""
        return self.requorum("survey", *args, "-o", "json").answer

    @property
    def yes(self) -> list[str]:
        """The arguments that confirm a command without a prompt. Each access runs a survey to get the cluster's name."""
        return ["--yes", "--confirm", str(self.survey()["verdict"]["cluster"])]

    def recover(self, *args: object, codes: Sequence[int] = (0,)) -> dict[str, Any]:
        """Recover, and return the report."""
        return self.requorum("recover", *self.yes, "-o", "json", *args, codes=codes).answer

    def resume_elsewhere(self, run: str, yes: Sequence[str], *args: object) -> Child:
        """Start resuming a run on a machine that has no record of it."""
        self.another_machine()
        return self.start("resume", run, "--take-over", *yes, "-o", "json", *args)

    def run_name(self) -> str:
        """Return the ID of the newest run in the current state directory."""
        return sorted(path.name for path in (self.state / "runs").iterdir())[-1]

    def install_ssh_wrapper(self) -> None:
        """Install an ssh wrapper that reaches the hosts by name, without an inventory."""
        program = self.folder / "bin/ssh"
        program.parent.mkdir()
        program.write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {shlex.quote(str(self.lab.ssh_config))} "$@"\n')
        program.chmod(0o755)

    # -- checks

    def wait(self, condition: Callable[[], object], description: str, seconds: float = 30.0) -> None:
        """Wait until ``condition`` is true, and fail on timeout."""
        seconds = scaled_timeout(seconds)
        deadline = time.monotonic() + seconds
        while not condition():
            assert time.monotonic() < deadline, (
                f"timed out after {seconds:.0f} s, expecting: {description}\n{self.diagnosis()}"
            )
            time.sleep(0.1)

    def audit_writes(self, *hosts: str, lost_max: int = 0) -> dict[str, Any]:
        """Check that the members on ``hosts`` (by default all) lack at most ``lost_max`` acknowledged writes."""
        report = load.run_audit(self.lab, *self.operations, hosts=hosts)
        assert report["acknowledged"] > 0
        assert not report["wrong"], report["wrong"][:5]
        lost = report["lost"]
        assert len(lost) <= lost_max, f"{len(lost)} of {report['acknowledged']} writes are lost: {lost[:2]}"
        return report

    def assert_recovered(self, report: dict[str, Any], *hosts: str, lost_max: int = 0) -> None:
        """Check that the members are serving, configured, unlocked and unfenced, with at most ``lost_max`` writes lost."""
        names = list(hosts) or [host.name for host in self.hosts]
        self.wait(lambda: all(self.lab.healthy()[name] for name in names), "every member is healthy")
        self.wait_running(*names)
        if report["verdict"] == "rebuild":
            self.tokens.update(dict.fromkeys(names, f"requorum-{report['run']}"))
        for name in names:
            self.assert_configured(name)
            assert self.loaded_drop_ins(name) == []
        assert self.left_over(*names) == []
        members = {member["name"] for member in self.lab.etcdctl("member", "list", hosts=names)["members"]}
        assert members >= {self.member(name) for name in names}
        self.audit_writes(*names, lost_max=lost_max)

    def wait_running(self, *names: str) -> None:
        """Wait until etcd and the services that depend on it are active on these hosts."""

        def inactive_hosts() -> list[str]:
            with ThreadPoolExecutor(3) as pool:
                command = f"systemctl is-active {' '.join(self.units)}"
                outputs = pool.map(lambda name: self.lab.ssh(name, command, check=False).split(), names)
                return [name for name, states in zip(names, outputs, strict=True) if set(states) != {"active"}]

        self.wait(lambda: not inactive_hosts(), "etcd and all services are active")
        if self.in_pods:
            wanted = {"etcd", *kubeadm.PODS}
            self.wait(lambda: all(self.programs(name) == wanted for name in names), "every pod runs", seconds=90)

    def programs(self, host: str) -> set[str]:
        """Return the etcd and control plane programs that are running on a host."""
        lines = self.lab.ssh(host, "ps -eo args").splitlines()
        return {os.path.basename(line.split()[0]) for line in lines if line.split()} & {"etcd", *kubeadm.PODS}

    def assert_configured(self, name: str) -> None:
        """Check that the member has initial-cluster-state=existing and the token of the last rebuild."""
        if self.in_pods:
            self._assert_pod_configured(name)
            return
        lines = (self.lab.host(name).root / ENVIRONMENT).read_text().splitlines()
        assert "ETCD_INITIAL_CLUSTER_STATE=existing" in lines
        assert f"ETCD_INITIAL_CLUSTER_TOKEN={self.tokens.get(name, INITIAL_TOKEN)}" in lines

    def _assert_pod_configured(self, name: str) -> None:
        directory = self.lab.host(name).root / MANIFESTS
        assert {path.name for path in directory.iterdir()} == {f"{pod}.yaml" for pod in ("etcd", *kubeadm.PODS)}
        lines = [line.strip() for line in (directory / "etcd.yaml").read_text().splitlines()]
        assert "- --initial-cluster-state=existing" in lines
        token = [line for line in lines if "--initial-cluster-token" in line]
        assert token == ([f"- --initial-cluster-token={self.tokens[name]}"] if name in self.tokens else [])

    def left_over(self, *hosts: str) -> list[str]:
        """Return the paths of the fences and locks on ``hosts`` (by default all)."""
        paths: list[str] = []
        for name in hosts or [host.name for host in self.hosts]:
            root = self.lab.host(name).root
            paths += [str(path) for path in (root / UNITS).glob("*.d/*requorum*")]
            paths += [str(path) for path in (root / f"{MANIFESTS}.requorum").glob("*.fenced-*")]
            paths += [str(path) for path in (root / "var/lib").glob("etcd*.requorum/lock.json")]
            paths += [str(path) for path in (root / "var/lib").glob("etcd*/.requorum/lock.json")]
        return paths

    def loaded_drop_ins(self, name: str) -> list[str]:
        """Return the drop-ins of runs that systemd has loaded on a host, even if their files were deleted."""
        loaded = self.lab.ssh(name, f"systemctl show --property=DropInPaths --value {' '.join(self.units)}").split()
        return [path for path in loaded if "requorum" in path]

    def diagnosis(self, child: Child | None = None) -> str:
        """Return requorum's latest output, and the unit state and recent logs of each host."""
        last = child or (self.children[-1] if self.children else None)
        parts = []
        if last:
            parts += [last.words, last.err.read_text()[-4000:], last.out.read_text()[-2000:]]
        for host in self.hosts:
            script = (
                f"systemctl is-active {self.unit}; journalctl -u {self.unit} -n 6 -o cat --no-pager | cut -c 1-400; "
            )
            script += "tail -qn 3 /var/log/pods/*/etcd/*.log 2>/dev/null | cut -c 1-400; ls /etc/kubernetes/manifests*"
            text = "(off)"
            if host.pid:
                with suppress(LabError):
                    text = self.lab.ssh(host.name, script, check=False, timeout=15)
            parts.append(f"-- {host.name}\n{text}")
        return "\n".join(parts)

    def close(self) -> None:
        """Kill any remaining requorum processes, and remove the lab."""
        for child in self.children:
            if child.process.poll() is None:
                child.kill()
        self.lab.down()


def break_all_members(world: World, *, autostart: bool = True) -> None:
    """Cut the power under load, damage every WAL so that no member can start, and boot the hosts."""
    world.write_until_cut()
    for disk in world.disks.values():
        disk_damage.corrupt_applied_entry(disk)
    if not autostart:
        world.no_autostart()
    world.lab.boot()


def suspend(child: Child) -> None:
    """Suspend requorum, so that the test can change a host in the meantime."""
    child.process.send_signal(signal.SIGSTOP)


def unsuspend(child: Child) -> None:
    """Let a suspended requorum continue."""
    child.process.send_signal(signal.SIGCONT)


def journal_lines(state: Path) -> list[dict[str, Any]]:
    """Return the complete lines of all journals in a state directory, parsed."""
    raw = b"".join(path.read_bytes() for path in sorted(state.glob("runs/*/journal.jsonl")))
    return [_parse_line(line) for line in raw[: raw.rfind(b"\n") + 1].splitlines()]


_parse_line = lru_cache(maxsize=4096)(json.loads)
"""A cached parser, because waiting for a step reads the journal 200 times a second."""


def work_directory(directory: Path) -> Path:
    """Return the work directory in which runs set aside the contents of a directory."""
    return directory / ".requorum" if os.path.ismount(directory) else directory.with_name(f"{directory.name}.requorum")
