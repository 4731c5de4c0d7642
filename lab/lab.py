"""A lab: hosts that can be brought up, cut off from power, damaged, booted and taken down."""

import json
import os
import re
import shlex
import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from lab import access, certificates, disk, kubeadm, kubernetes, machine, network, options, podimages, roles, rootfs
from lab.host import IMAGES, ROOTFS, SHARED, Host, hosts_of
from lab.kubespray import CERTIFICATES, MAIN, Cluster
from lab.options import CONTROL, JUMP, Options
from lab.programs import LabError, run

ROOT = Path(__file__).resolve().parent.parent
BOOT_SECONDS = 60.0
HEALTHY_SECONDS = 60.0
POD_SECONDS = 150.0
"""A pod is up half a minute after its kubelet, later when it has to try again."""
LOGIN_SECONDS = 30.0
KUBEADM_SECONDS = 400.0
API_SECONDS = 150.0
SSH_FAILED = 255
WHY_NO_ETCD = "journalctl -u etcd -u kubelet -n 100 -o cat | grep -E 'panic|fatal|error' | tail -n 3"


@dataclass(frozen=True, slots=True, kw_only=True)
class Lab:
    """Hosts on a bridge. It is all in ``folder`` and in the kernel: any process may load a lab and go on with it."""

    name: str
    folder: Path
    options: Options

    @classmethod
    def up(cls, name: str, hosts: int = 3, **wanted: Any) -> "Lab":
        """Make a lab and bring it up; returns when every member is healthy. Takes it down again when that fails."""
        if os.geteuid() != 0:
            raise LabError("only root can make hosts", "run it with sudo")
        asked = Options(hosts=hosts, **wanted).checked()
        lab = cls(name=name, folder=options.folder_of(name), options=asked)
        layers = cls.prepare(asked)
        try:
            lab.folder.mkdir(parents=True)
        except FileExistsError:
            raise LabError(f"there is a lab {name} already", "take it down first") from None
        try:
            lab._lay_out(layers)
            lab._start()
        except BaseException as err:
            last_words = lab._last_words() if isinstance(err, LabError) else ""
            lab.down()
            if isinstance(err, LabError) and last_words:
                raise LabError(f"{err}\n{last_words}", err.hint) from err
            raise
        return lab

    @classmethod
    def prepare(cls, wanted: Options) -> dict[str, Path]:
        """Build what the disks of such a lab's hosts are laid over, where it is not there yet."""
        rootfs.install_programs()
        if not wanted.has_kubelet:
            extra = rootfs.ENGINES.get(wanted.engine, ()) + rootfs.UPS.get(wanted.ups, ())
            return {ROOTFS: rootfs.built(extra + rootfs.CLOCKS * wanted.clocks)}
        more = roles.PACKAGES if wanted.kubespray else ()
        return {ROOTFS: rootfs.built((*rootfs.KUBELET, *more)), IMAGES: podimages.layer(wanted)}

    @classmethod
    def load(cls, name: str) -> "Lab":
        """The lab of that name; raises LabError when there is none."""
        folder = options.folder_of(name)
        if not (folder / "lab.json").is_file():
            raise LabError(f"there is no lab {name}", "bring one up first")
        return cls(name=name, folder=folder, options=options.load(folder / "lab.json"))

    @classmethod
    def remove(cls, name: str) -> None:
        """End and remove everything of that name, whatever is left of it. Does nothing when nothing is."""
        folder = options.folder_of(name)
        ours = re.compile(rf"rq-{re.escape(name)}-(node\d|{JUMP}|{CONTROL})")
        groups = [path for place in machine.hierarchies() for path in place.glob("rq-*") if ours.fullmatch(path.name)]
        machine.end(groups)
        network.tear_down(name)
        for host in (JUMP, CONTROL, *(f"node{n}" for n in range(1, 6))):
            machine.forget(folder / host / "root", options.machine_of(name, host))
        machine.unmount_below(folder)
        if folder.exists():
            run(["rm", "-rf", "--one-file-system", folder])

    def down(self) -> None:
        """End and remove everything of this lab."""
        self.remove(self.name)

    @property
    def hosts(self) -> list[Host]:
        """The hosts of etcd."""
        return [host for host in self.machines if host.etcd_name]

    @property
    def machines(self) -> list[Host]:
        """All hosts: those of etcd, and the jump host and the control plane's where there is one."""
        return hosts_of(self.name, self.folder, self.options)

    def host(self, name: str) -> Host:
        """A host by name; raises LabError."""
        for host in self.machines:
            if host.name == name:
                return host
        raise LabError(f"the lab {self.name} has no host {name}")

    @property
    def ssh_config(self) -> Path:
        """The file to call ssh with, on the operator's side: ``ssh -F FILE node1``."""
        return self.folder / "ssh_config"

    @property
    def inventory(self) -> Path:
        """The folder of the inventory: hosts.yaml, inventory.ini, group_vars."""
        return self.folder / "inventory"

    @property
    def pki(self) -> Path:
        """The folder of the authority and of every host's certificates."""
        return self.folder / "pki"

    @property
    def kubeconfig(self) -> Path:
        """What kubectl is called with, on the operator's side, where kubeadm made the cluster."""
        return self.folder / "admin.conf"

    @property
    def endpoints(self) -> dict[str, str]:
        """The client URL of each member, by the host's name."""
        return {host.name: f"https://{host.address}:{MAIN.client_port}" for host in self.hosts}

    @property
    def api_hosts(self) -> list[str]:
        """The hosts with an API server."""
        if self.options.kubeadm or self.options.kubespray:
            return [host.name for host in self.hosts]
        return [CONTROL] if self.options.control_host else []

    def kubectl_words(self, *words: str, host: str = "") -> list[str | Path]:
        """The command that asks the API server on ``host``, or that of the first host of the control plane."""
        server = [f"--server=https://{self.host(host).address}:{kubeadm.API_PORT}"] if host else []
        program = kubernetes.binaries(self.options.kubernetes) / "kubectl"
        return [program, f"--kubeconfig={self.kubeconfig}", "--cache-dir=/dev/null", *server, *words]

    def kubectl(self, *words: str, host: str = "", given: object = None) -> str:
        """What kubectl prints; ``given`` goes to its stdin as JSON. Raises LabError."""
        said = json.dumps(given) if given is not None else None
        done = self.operator(
            self.kubectl_words(*words, host=host), input=said, capture_output=True, text=True, timeout=120
        )
        if done.returncode:
            raise LabError(f"kubectl {shlex.join(words)}: {done.stderr.strip()}")
        return str(done.stdout)

    def play(self, *words: str | Path, task_seconds: int = 300) -> str:
        """What ``ansible-playbook`` prints in the folder of the Kubespray that laid the hosts out; raises LabError."""
        return roles.play(self.name, self.inventory, self.options.kubespray, words, task_seconds)

    def wait_api(self) -> None:
        """Wait until every API server is ready; raises LabError."""
        deadline = time.monotonic() + API_SECONDS
        for host in self.api_hosts:
            while True:
                try:
                    self.kubectl("get", "--raw=/readyz", "--request-timeout=5s", host=host)
                    break
                except LabError as err:
                    if time.monotonic() > deadline:
                        raise LabError(
                            f"the API server on {host} is not ready after {API_SECONDS:.0f} s: {err}"
                        ) from err
                    time.sleep(0.5)

    def cut(self, *names: str) -> None:
        """Cut the power of these hosts, of all hosts of etcd when none is named; all at once."""
        machine.cut([host.machine for host in self._named(names)])

    def boot(self, *names: str) -> None:
        """Switch these hosts on, all that are off when none is named; returns when each lets the operator in."""
        network.set_up(self.name)
        hosts = [self.host(name) for name in names] or self.machines
        for host in hosts:
            machine.start(host.machine)
        network.wait_for_sshd(self.name, [host.address for host in hosts], BOOT_SECONDS)
        if self.options.jump and not self.host(JUMP).pid:
            return
        with ThreadPoolExecutor(len(hosts)) as pool:
            list(pool.map(lambda host: self._wait_login(host.name), hosts))

    def block(self, name: str) -> None:
        """Drop packets to a host's ssh port while the host lives on; its members still talk to each other."""
        network.block_ssh(self.name, self.host(name).machine.machine)

    def unblock(self, name: str) -> None:
        """Undo :meth:`block`."""
        network.unblock_ssh(self.name, self.host(name).machine.machine)

    def isolate(self, on: bool = True) -> None:
        """Keep the hosts of etcd from each other, so that none has a leader; or no longer."""
        network.isolate(self.name, [host.machine.machine for host in self.hosts], on)

    def operator(self, argv: Sequence[str | Path], **kwargs: Any) -> "subprocess.CompletedProcess[Any]":
        """``subprocess.run`` on the operator's side of the bridge."""
        kwargs.setdefault("timeout", 600)
        return subprocess.run(network.enter(self.name, argv), **{"check": False, **kwargs})

    def ssh(self, host: str, command: str | Sequence[str], check: bool = True, timeout: float = 60.0) -> str:
        """Run a script or a command on a host as the operator, and return its stdout; raises LabError.

        Without ``check`` the command may fail, but ssh itself may not: its empty output would look like an answer.
        """
        script = command if isinstance(command, str) else shlex.join(command)
        argv = network.enter(self.name, ["ssh", "-F", self.ssh_config, "-o", "BatchMode=yes", host, script])
        done = run(argv, check=check, seconds=timeout)
        if done.returncode == SSH_FAILED:
            raise LabError(f"ssh to {host} failed: {done.stderr.strip()}")
        return done.stdout

    def etcdctl(self, *words: str, check: bool = True, cluster: Cluster = MAIN, hosts: Sequence[str] = ()) -> Any:
        """Ask all endpoints (or those of ``hosts``) with etcdctl; returns the parsed JSON, None for none."""
        asked = [self.host(host) for host in hosts] or self.hosts
        done = run(
            network.enter(
                self.name,
                [
                    Path(self.options.etcd_dir) / "etcdctl",
                    f"--endpoints={','.join(f'https://{host.address}:{cluster.client_port}' for host in asked)}",
                    f"--cacert={self.pki / 'ca.pem'}",
                    f"--cert={self.pki / 'admin-node1.pem'}",
                    f"--key={self.pki / 'admin-node1-key.pem'}",
                    *("--command-timeout=3s", "--dial-timeout=1s", "-w", "json"),
                    *words,
                ],
            ),
            check=check,
            env={"PATH": os.environ.get("PATH", os.defpath)},
        )
        try:
            return json.loads(done.stdout) if done.stdout.strip() else None
        except ValueError as err:
            raise LabError(f"etcdctl {shlex.join(words)} printed no JSON: {done.stdout[:200]}") from err

    def healthy(self, cluster: Cluster = MAIN) -> dict[str, bool]:
        """Whether each member commits a proposal, by the host's name."""
        answer = self.etcdctl("endpoint", "health", check=False, cluster=cluster) or []
        good = {status["endpoint"] for status in answer if status["health"]}
        return {host.name: f"https://{host.address}:{cluster.client_port}" in good for host in self.hosts}

    def wait_healthy(self, seconds: float = HEALTHY_SECONDS) -> None:
        """Wait until every member commits a proposal; raises LabError."""
        deadline = time.monotonic() + seconds
        for cluster in disk.clusters(self.options):
            while not all((healthy := self.healthy(cluster)).values()):
                if time.monotonic() > deadline:
                    ill = ", ".join(name for name, good in healthy.items() if not good)
                    raise LabError(f"{cluster.unit} on {ill} is not healthy after {seconds:.0f} s")
                time.sleep(0.2)

    def _named(self, names: Sequence[str]) -> list[Host]:
        return [self.host(name) for name in names] or self.hosts

    def _wait_login(self, name: str) -> None:
        deadline = time.monotonic() + LOGIN_SECONDS
        while True:
            try:
                self.ssh(name, "true", timeout=15)
            except LabError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.2)
            else:
                return

    def _lay_out(self, layers: Mapping[str, Path]) -> None:
        """Write everything that lies in the lab's folder and on the hosts' disks."""
        self.options.save(self.folder / "lab.json")
        for name, layer in layers.items():
            (self.folder / name).symlink_to(layer)
        keys, machines = self.folder / "keys", self.machines
        places = [host.place for host in machines]
        with ThreadPoolExecutor(3) as pool:
            jobs = [
                pool.submit(
                    certificates.make,
                    self.pki,
                    {
                        host.name: tuple(filter(None, (host.name, host.etcd_name, host.address)))
                        for host in machines
                        if host.name != JUMP
                    },
                ),
                pool.submit(access.make_keys, keys, [place.name for place in places]),
                pool.submit(disk.write_shared, self.folder / SHARED, self.options),
            ]
            for job in jobs:
                job.result()
        access.write(self.folder, keys, places, self.options)
        if self.options.kubespray:
            roles.write(self.folder / SHARED, self.inventory, self.options)
        jump_address = self.host(JUMP).address if self.options.jump else ""
        for host in machines:
            machine.mount(host.machine)
            disk.write_host(host.root, host.place, places, f"{options.subnet_of(self.name)}.1")
            access.write_sshd(host.root, keys, host.place, jump_address)
            if host.etcd_name:
                disk.write_node(host.root, host.place, places, self.options, self.pki)
            elif host.name == CONTROL:
                disk.write_control_host(host.root, host.place, places, self.options, self.pki)

    def _start(self) -> None:
        """Boot all hosts into a new cluster; from then on their files say that the cluster exists (not kubeadm's)."""
        self.boot()
        if self.options.kubespray:
            playbook = self.folder / "installation.yml"
            playbook.write_text(roles.installation(self.options.kubespray))
            self.play(playbook)
            shutil.copytree(self.hosts[0].root / CERTIFICATES.lstrip("/"), self.pki, dirs_exist_ok=True)
        if self.options.kubeadm or self.options.kubespray:
            self._begin_with_kubeadm(self.hosts)
            self.wait_healthy(POD_SECONDS)
            self.wait_api()
            return
        self.wait_healthy()
        places = [host.place for host in self.hosts]
        for host in self.hosts:
            disk.write_environment(host.root, host.place, places, self.options, "existing")
            disk.let_wal_in(host.root, self.options, may=False)
        if self.options.control_host:
            self._begin_with_kubeadm([self.host(CONTROL)])
            self.wait_api()

    def _begin_with_kubeadm(self, hosts: Sequence[Host]) -> None:
        """Have kubeadm make the control plane on the first host, and the others join it, all at once."""
        first, *others = hosts
        self.ssh(first.name, kubeadm.INIT, timeout=KUBEADM_SECONDS)
        with ThreadPoolExecutor(max(len(others), 1)) as pool:
            list(pool.map(lambda host: self.ssh(host.name, kubeadm.JOIN, timeout=KUBEADM_SECONDS), others))
        shutil.copy(first.root / kubeadm.ADMIN.lstrip("/"), self.kubeconfig)

    def _last_words(self) -> str:
        """The last that each host said: etcd, or where nobody gets in, the boot."""
        parts = []
        for host in self.machines:
            lines: list[str] = []
            with suppress(LabError):
                lines = self.ssh(host.name, WHY_NO_ETCD, timeout=10).splitlines()
            with suppress(OSError):
                lines = lines or host.machine.console.read_text(errors="replace").splitlines()[-15:]
            parts += [f"{host.name}: {line}" for line in lines]
        return "\n".join(parts)
