"""Create, power off, boot and remove the hosts of a lab."""

import json
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from lab import options
from lab.machines import access, certificates, disk, machine, network, podimages, rootfs
from lab.machines.host import ADDRESS, IMAGES, ROOTFS, SHARED, Host, list_hosts
from lab.options import CONTROL, JUMP, Options
from lab.programs import LabError, run
from lab.setups import kubeadm, roles
from lab.setups.kubespray import CERTIFICATES, MAIN, Cluster
from lab.tools import kubernetes
from requorum.base.runtime.polling import attempts
from requorum.hosts.parallel import parallel_map

ROOT = Path(__file__).resolve().parent.parent
BOOT_SECONDS = 60.0
HEALTHY_SECONDS = 60.0
POD_SECONDS = 150.0
"""The timeout for pods to become healthy. A pod starts about 30 s after its kubelet, or later if it has to retry."""
LOGIN_SECONDS = 30.0
KUBEADM_SECONDS = 400.0
API_SECONDS = 150.0
SSH_FAILED = 255
RECENT_ERRORS_COMMAND = "journalctl -u etcd -u kubelet -n 100 -o cat | grep -E 'panic|fatal|error' | tail -n 3"


@dataclass(frozen=True, slots=True, kw_only=True)
class Lab:
    """A set of hosts on a network bridge. All state is in ``directory`` or the kernel, so any process can load a lab."""

    name: str
    directory: Path
    options: Options

    @classmethod
    def up(
        cls, name: str, hosts: int = 3, *, before_boot: "Callable[[Lab], None] | None" = None, **overrides: Any
    ) -> "Lab":
        """Create and start a lab, and wait until every member is healthy. The lab is removed if this fails.

        ``before_boot`` can add files to the hosts' disks.
        """
        if os.geteuid() != 0:
            raise LabError("creating lab hosts requires root", "rerun the command with sudo")
        lab_options = Options(hosts=hosts, **overrides).validated()
        lab = cls(name=name, directory=options.lab_directory(name), options=lab_options)
        layers = cls.prepare(lab_options)
        try:
            lab.directory.mkdir(parents=True)
        except FileExistsError:
            raise LabError(
                f"a lab named {name} already exists", f"run `./dev lab down --name {name}` to remove it"
            ) from None
        try:
            lab._write_files(layers)
            if before_boot:
                before_boot(lab)
            lab._start()
        except BaseException as err:
            diagnostics = lab._diagnostics() if isinstance(err, LabError) else ""
            lab.down()
            if isinstance(err, LabError) and diagnostics:
                raise LabError(f"{err}\n{diagnostics}", err.hint) from err
            raise
        return lab

    @classmethod
    def prepare(cls, lab_options: Options) -> dict[str, Path]:
        """Return the cached overlay layers for the hosts' disks, building any that are missing."""
        rootfs.install_programs()
        if not lab_options.has_kubelet:
            extra = rootfs.ENGINES.get(lab_options.engine, ()) + rootfs.UPS.get(lab_options.ups, ())
            return {ROOTFS: rootfs.ensure_built(extra + rootfs.CLOCKS * lab_options.clocks + lab_options.packages)}
        packages = roles.PACKAGES if lab_options.kubespray else ()
        return {ROOTFS: rootfs.ensure_built((*rootfs.KUBELET, *packages)), IMAGES: podimages.layer(lab_options)}

    @classmethod
    def load(cls, name: str) -> "Lab":
        """Return the existing lab with this name. Raises LabError if there is none."""
        directory = options.lab_directory(name)
        if not (directory / "lab.json").is_file():
            raise LabError(f"no lab named {name} exists", f"run `./dev lab up --name {name}` to create it")
        return cls(name=name, directory=directory, options=options.load(directory / "lab.json"))

    @classmethod
    def remove(cls, name: str) -> None:
        """Stop and delete the named lab, even if it is incomplete. Do nothing if it does not exist."""
        directory = options.lab_directory(name)
        pattern = re.compile(rf"rq-{re.escape(name)}-(node\d|{JUMP}|{CONTROL})")
        cgroups = [
            path
            for hierarchy in machine.hierarchies()
            for path in hierarchy.glob("rq-*")
            if pattern.fullmatch(path.name)
        ]
        machine.kill_cgroups(cgroups)
        network.tear_down(name)
        for host in (JUMP, CONTROL, *(f"node{n}" for n in range(1, 6))):
            machine.remove_nspawn_state(directory / host / "root", options.machine_name(name, host))
        machine.unmount_below(directory)
        if directory.exists():
            run(["rm", "-rf", "--one-file-system", directory])

    def down(self) -> None:
        """Stop this lab and delete its hosts, network and files."""
        self.remove(self.name)

    @property
    def hosts(self) -> list[Host]:
        """The hosts that run etcd."""
        return [host for host in self.machines if host.etcd_name]

    @property
    def machines(self) -> list[Host]:
        """All hosts, including the jump host and the control-plane host if the lab has them."""
        return list_hosts(self.name, self.directory, self.options)

    def host(self, name: str) -> Host:
        """Return the host with this name. Raises LabError if there is none."""
        for host in self.machines:
            if host.name == name:
                return host
        raise LabError(f"lab {self.name} has no host named {name}")

    @property
    def ssh_config(self) -> Path:
        """The ssh config file for reaching the hosts from the lab's network namespace, as in ``ssh -F FILE node1``."""
        return self.directory / "ssh_config"

    @property
    def inventory(self) -> Path:
        """The inventory directory, which contains hosts.yaml, inventory.ini and group_vars."""
        return self.directory / "inventory"

    @property
    def pki(self) -> Path:
        """The directory that contains the CA and every host's certificates."""
        return self.directory / "pki"

    @property
    def kubeconfig(self) -> Path:
        """The admin kubeconfig file. It exists only if the lab has a kubeadm control plane."""
        return self.directory / "admin.conf"

    @property
    def endpoints(self) -> dict[str, str]:
        """The client URL of each member, keyed by host name."""
        return {host.name: f"https://{host.address}:{MAIN.client_port}" for host in self.hosts}

    @property
    def api_hosts(self) -> list[str]:
        """The names of the hosts that run an API server."""
        if self.options.kubeadm or self.options.kubespray:
            return [host.name for host in self.hosts]
        return [CONTROL] if self.options.control_host else []

    def kubectl_argv(self, *args: str, host: str = "") -> list[str | Path]:
        """Return a kubectl command line for the API server on ``host``, by default the first control-plane host."""
        server = [f"--server=https://{self.host(host).address}:{kubeadm.API_PORT}"] if host else []
        program = kubernetes.binaries(self.options.kubernetes) / "kubectl"
        return [program, f"--kubeconfig={self.kubeconfig}", "--cache-dir=/dev/null", *server, *args]

    def kubectl(self, *args: str, host: str = "", stdin_json: object = None) -> str:
        """Run kubectl and return its stdout. ``stdin_json`` is serialized as its input. Raises LabError on failure."""
        stdin = json.dumps(stdin_json) if stdin_json is not None else None
        result = self.operator(
            self.kubectl_argv(*args, host=host), input=stdin, capture_output=True, text=True, timeout=120
        )
        if result.returncode:
            raise LabError(f"kubectl {shlex.join(args)}: {result.stderr.strip()}")
        return str(result.stdout)

    def play(self, *args: str | Path, task_seconds: int = 300) -> str:
        """Run ``ansible-playbook`` in this lab's Kubespray checkout and return its output. Raises LabError on failure."""
        return roles.play(self.name, self.inventory, self.options.kubespray, args, task_seconds)

    def wait_api(self) -> None:
        """Wait until every API server is ready. Raises LabError on timeout."""
        pending = self.api_hosts
        for _ in attempts(API_SECONDS, 0.5):
            try:
                while pending:
                    self.kubectl("get", "--raw=/readyz", "--request-timeout=5s", host=pending[0])
                    del pending[0]
            except LabError as err:
                failure = err
            else:
                return
        raise LabError(f"the API server on {pending[0]} is not ready after {API_SECONDS:.0f} s: {failure}") from failure

    def cut(self, *names: str) -> None:
        """Cut the power to the named hosts simultaneously. The default is all etcd hosts."""
        machine.cut([host.machine for host in self._select_hosts(names)])

    def boot(self, *names: str) -> None:
        """Power on the named hosts (by default, all that are off), and wait until they accept ssh logins."""
        network.set_up(self.name)
        hosts = [self.host(name) for name in names] or self.machines
        for host in hosts:
            machine.start(host.machine)
        network.wait_for_sshd(self.name, [host.address for host in hosts], BOOT_SECONDS)
        if self.options.jump and not self.host(JUMP).pid:
            return
        parallel_map(self._wait_login, [host.name for host in hosts])

    def change_addresses(self, addresses: Mapping[str, str]) -> None:
        """Give the named etcd hosts, which must be off, other addresses in the lab's subnet.

        As with DHCP and DNS, names resolve to the new addresses. The operator's files follow too, but no service's.
        """
        moves = {self.host(name).address: new for name, new in addresses.items()}
        paths = [self.ssh_config, self.directory / "known_hosts", self.kubeconfig, *self.inventory.glob("*.*")]
        for host in self.machines:
            paths += [host.root / "etc/hosts", host.root / "etc/systemd/system/lab-network.service"]
        for path in filter(Path.exists, paths):
            path.write_text(re.sub(r"\d+(\.\d+){3}", lambda match: moves.get(match[0], match[0]), path.read_text()))
        for name, new in addresses.items():
            (self.directory / name / ADDRESS).write_text(new)
        self.operator(["ip", "neighbour", "flush", "all"])

    def block(self, name: str) -> None:
        """Drop packets to a host's ssh port. The host keeps running, and etcd traffic is unaffected."""
        network.block_ssh(self.name, self.host(name).machine.machine)

    def unblock(self, name: str) -> None:
        """Undo :meth:`block`."""
        network.unblock_ssh(self.name, self.host(name).machine.machine)

    def isolate(self, on: bool = True) -> None:
        """Partition the etcd hosts from each other so that they lose their leader. ``on=False`` heals the partition."""
        network.isolate(self.name, [host.machine.machine for host in self.hosts], on)

    def operator(self, argv: Sequence[str | Path], **kwargs: Any) -> "subprocess.CompletedProcess[Any]":
        """Call ``subprocess.run`` in the lab's network namespace, which acts as the operator's machine."""
        kwargs.setdefault("timeout", 600)
        return subprocess.run(network.enter(self.name, argv), **{"check": False, **kwargs})

    def ssh(self, host: str, command: str | Sequence[str], check: bool = True, timeout: float = 60.0) -> str:
        """Run a script or command on a host over ssh, and return its stdout. Raises LabError on failure.

        With ``check=False``, the command's exit status is ignored. A failure of ssh itself still raises, because its
        empty output could be mistaken for a result.
        """
        script = command if isinstance(command, str) else shlex.join(command)
        argv = network.enter(self.name, ["ssh", "-F", self.ssh_config, "-o", "BatchMode=yes", host, script])
        result = run(argv, check=check, seconds=timeout)
        if result.returncode == SSH_FAILED:
            raise LabError(f"ssh to {host} failed: {result.stderr.strip()}")
        return result.stdout

    def etcdctl(self, *args: str, check: bool = True, cluster: Cluster = MAIN, hosts: Sequence[str] = ()) -> Any:
        """Run etcdctl against ``hosts`` (by default, all members). Return its parsed JSON output, or None if empty."""
        targets = [self.host(host) for host in hosts] or self.hosts
        result = run(
            network.enter(
                self.name,
                [
                    Path(self.options.etcd_dir) / "etcdctl",
                    f"--endpoints={','.join(f'https://{host.address}:{cluster.client_port}' for host in targets)}",
                    f"--cacert={self.pki / 'ca.pem'}",
                    f"--cert={self.pki / 'admin-node1.pem'}",
                    f"--key={self.pki / 'admin-node1-key.pem'}",
                    *("--command-timeout=3s", "--dial-timeout=1s", "-w", "json"),
                    *args,
                ],
            ),
            check=check,
            env={"PATH": os.environ.get("PATH", os.defpath)},
        )
        try:
            return json.loads(result.stdout) if result.stdout.strip() else None
        except ValueError as err:
            raise LabError(f"`etcdctl {shlex.join(args)}` printed invalid JSON: {result.stdout[:200]}") from err

    def healthy(self, cluster: Cluster = MAIN) -> dict[str, bool]:
        """Return whether each member can commit a proposal, keyed by host name."""
        statuses = self.etcdctl("endpoint", "health", check=False, cluster=cluster) or []
        healthy_urls = {status["endpoint"] for status in statuses if status["health"]}
        return {host.name: f"https://{host.address}:{cluster.client_port}" in healthy_urls for host in self.hosts}

    def wait_healthy(self, seconds: float = HEALTHY_SECONDS) -> None:
        """Wait until every member can commit a proposal. Raises LabError on timeout."""
        pending = list(disk.clusters(self.options))
        for _ in attempts(seconds, 0.2):
            while all((health := self.healthy(pending[0])).values()):
                del pending[0]
                if not pending:
                    return
        unhealthy = ", ".join(name for name, healthy in health.items() if not healthy)
        raise LabError(f"{pending[0].unit} on {unhealthy} is not healthy after {seconds:.0f} s")

    def _select_hosts(self, names: Sequence[str]) -> list[Host]:
        return [self.host(name) for name in names] or self.hosts

    def _wait_login(self, name: str) -> None:
        for _ in attempts(LOGIN_SECONDS, 0.2):
            try:
                self.ssh(name, "true", timeout=15)
            except LabError as err:
                failure = err
            else:
                return
        raise failure

    def _write_files(self, layers: Mapping[str, Path]) -> None:
        """Populate the lab directory and the hosts' disks."""
        self.options.save(self.directory / "lab.json")
        for name, layer in layers.items():
            (self.directory / name).symlink_to(layer)
        keys, machines = self.directory / "keys", self.machines
        identities = [host.identity for host in machines]
        alt_names = {
            host.name: tuple(filter(None, (host.name, host.etcd_name, host.address)))
            for host in machines
            if host.name != JUMP
        }
        jobs: list[Callable[[], None]] = [
            lambda: certificates.generate(self.pki, alt_names),
            lambda: access.make_keys(keys, [host.name for host in machines]),
            lambda: disk.write_shared(self.directory / SHARED, self.options),
        ]
        parallel_map(lambda job: job(), jobs)
        access.write(self.directory, keys, identities, self.options)
        if self.options.kubespray:
            roles.write(self.directory / SHARED, self.inventory, self.options)
        jump_address = self.host(JUMP).address if self.options.jump else ""
        for host in machines:
            machine.mount(host.machine)
            if self.options.management:
                machine.bind_outside_overlay(host.machine, kubeadm.OVERLAY_SNAPSHOTS)
            if self.options.engine == "docker":
                machine.bind_outside_overlay(host.machine, "var/lib/docker/overlay2")
            disk.write_host(host.root, host.identity, identities, f"{options.subnet_prefix(self.name)}.1")
            access.write_sshd(host.root, keys, host.identity, jump_address)
            if host.etcd_name:
                disk.write_node(host.root, host.identity, identities, self.options, self.pki)
            elif host.name == CONTROL:
                disk.write_control_host(host.root, host.identity, identities, self.options, self.pki)

    def _start(self) -> None:
        """Boot all hosts and bootstrap a new cluster.

        Unless kubeadm or Kubespray installs etcd, the members' initial cluster state is then changed to "existing".
        """
        self.boot()
        if self.options.bare:
            return
        if self.options.kubespray:
            playbook = self.directory / "installation.yml"
            playbook.write_text(roles.install_playbook(self.options.kubespray))
            self.play(playbook)
            shutil.copytree(self.hosts[0].root / CERTIFICATES.lstrip("/"), self.pki, dirs_exist_ok=True)
        if self.options.kubeadm or self.options.kubespray:
            self._run_kubeadm(self.hosts)
            self.wait_healthy(POD_SECONDS)
            self.wait_api()
            return
        self.wait_healthy()
        identities = [host.identity for host in self.hosts]
        for host in self.hosts:
            disk.write_environment(host.root, host.identity, identities, self.options, "existing")
            disk.set_wal_parent_access(host.root, self.options, writable=False)
        if self.options.control_host:
            self._run_kubeadm([self.host(CONTROL)])
            self.wait_api()

    def _run_kubeadm(self, hosts: Sequence[Host]) -> None:
        """Run ``kubeadm init`` on the first host, then ``kubeadm join`` on the others in parallel."""
        first, *others = hosts
        self.ssh(first.name, kubeadm.INIT, timeout=KUBEADM_SECONDS)
        parallel_map(lambda host: self.ssh(host.name, kubeadm.JOIN, timeout=KUBEADM_SECONDS), others)
        shutil.copy(first.root / kubeadm.ADMIN.lstrip("/"), self.kubeconfig)

    def _diagnostics(self) -> str:
        """Return each host's latest etcd and kubelet errors, or the end of its console log if none can be read."""
        parts = []
        for host in self.machines:
            lines: list[str] = []
            with suppress(LabError):
                lines = self.ssh(host.name, RECENT_ERRORS_COMMAND, timeout=10).splitlines()
            with suppress(OSError):
                lines = lines or host.machine.console.read_text(errors="replace").splitlines()[-15:]
            parts += [f"{host.name}: {line}" for line in lines]
        return "\n".join(parts)
