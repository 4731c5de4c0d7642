"""A lab with etcd installed in a layout, and what its administrator and clients do with it."""

import http.client
import json
import os
import re
import shutil
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import msgspec

from lab import options
from lab.field import backups, client, install, layers, plane
from lab.field.cluster import WAIT_SECONDS, Cluster, compare
from lab.field.layout import PASSWORD, Layout
from lab.field.member import CLIENT_PORT, QUOTA, UNITS, Member, flags
from lab.lab import Lab
from lab.machines import access, certificates, disk, machine, rootfs
from lab.programs import LabError, run
from lab.setups import kubeadm
from lab.tools import etcds
from requorum.base.runtime.polling import attempts
from requorum.features.rehearsal.audit import Audit
from requorum.features.rehearsal.load import KEY_PREFIX, Operation
from requorum.hosts.parallel import parallel_map

LAYOUT_FILE = "layout.json"
CHANGE_SECONDS = 20.0
"""How long to try adding or removing a member. etcd refuses until its peers have been connected for 5 s."""
DOCKER = {"storage-driver": "overlay2", "iptables": False, "exec-opts": ["native.cgroupdriver=cgroupfs"]}


@dataclass(frozen=True, slots=True)
class Site(Cluster[Member]):
    """A lab and the layout of its hosts. Methods raise LabError if the cluster does not do what they wait for."""

    lab: Lab
    layout: Layout
    gone: set[str] = field(default_factory=set)
    """The hosts that are lost permanently. They no longer count as members."""
    without_plane: set[str] = field(default_factory=set)
    """The hosts from which the control plane was removed."""

    @classmethod
    def up(cls, name: str, layout: Layout) -> "Site":
        """Create the hosts, install etcd and the control plane, and wait for both. A failure removes the lab."""
        commands: dict[str, str] = {}
        lab = Lab.up(
            name,
            layout.members,
            before_boot=lambda lab: commands.update(cls(lab, layout)._write_disks()),
            bare=True,
            etcd_dir=str(etcds.directory_for(layout.version)),
            layers=tuple(map(str, layers.for_layout(layout))),
            packages=rootfs.ENGINES["docker"] * layout.has_docker + rootfs.KUBELET * layout.has_kubelet,
        )
        site = cls(lab, layout)
        try:
            site._on_each(lambda member: commands[member.host.name])
            site._finish_bootstrap()
        except BaseException:
            lab.down()
            raise
        return site

    @classmethod
    def of(cls, lab: Lab) -> "Site | None":
        """Return the site of an existing lab, or None if the lab has no layout."""
        path = lab.directory / LAYOUT_FILE
        return cls(lab, msgspec.json.Decoder(Layout).decode(path.read_bytes())) if path.exists() else None

    @property
    def members(self) -> list[Member]:
        """The remaining members, in the order of their hosts."""
        hosts = tuple(self.lab.hosts)
        return [Member(self.layout, host, hosts) for host in hosts if host.name not in self.gone]

    @property
    def _plane_members(self) -> list[Member]:
        """The members whose hosts are on and have a control plane."""
        running = [member for member in self.members if self.layout.plane and member.host.pid]
        return [member for member in running if member.host.name not in self.without_plane]

    # -- clients

    @property
    def _prefix(self) -> str:
        """The prefix of the written keys. Those of Kubernetes call for a revision bump."""
        return "/registry/configmaps/lab/" if self.layout.plane else KEY_PREFIX

    def audit(self, writes: Sequence[Operation], hosts: Sequence[str] = ()) -> Audit:
        """Look for each write, with its value and revision, on every member or on those of ``hosts``."""
        members = [member for member in self.members if not hosts or member.host.name in hosts]
        return compare(writes, [self._read_all(member) for member in members])

    def etcdctl(self, member: Member, *args: str) -> str:
        """Run this machine's etcdctl against one member, and return its output."""
        settings = {"endpoints": member.client_url, "dial-timeout": "20s", "command-timeout": "20s"}
        if self.layout.client_tls:
            settings |= zip(("cacert", "cert", "key"), self._tls_files(), strict=True)
        if self.layout.auth:
            settings["user"] = f"root:{PASSWORD}"
        argv = ["nsenter", f"--net=/proc/{member.host.pid}/ns/net", f"{self.lab.options.etcd_dir}/etcdctl"]
        return run([*argv, *flags(settings), *args], env={"PATH": os.environ.get("PATH", os.defpath)}).stdout

    # -- state

    def serves(self, member: Member) -> bool:
        """Return whether a member reports that it is healthy."""
        return bool(self._get_from_etcd(member, "/health"))

    def all_serve(self) -> bool:
        """Return whether every member serves."""
        return all(map(self.serves, self.members))

    def cluster_id(self) -> int:
        """Return the ID of the cluster that the first member serves."""
        return int(self._member_list(self.members[0])["header"]["cluster_id"])

    def voter_urls(self, member: Member) -> list[str]:
        """Return the sorted peer URLs of the voters that a member lists."""
        listed = self._member_list(member)["members"]
        return sorted(url for entry in listed if not entry.get("isLearner") for url in entry["peerURLs"])

    def _member_list(self, member: Member) -> dict[str, Any]:
        return dict(json.loads(self.etcdctl(member, "member", "list", "-w", "json")))

    def api_ready(self) -> bool:
        """Return whether every API server passes ``/readyz``. This is true if there is no control plane."""
        if not self.layout.plane:
            return True
        context = ssl.create_default_context(cafile=self.lab.pki / "plane/ca.pem")
        members = self._plane_members
        return all(_get(member, member.host.address, kubeadm.API_PORT, context, "/readyz") for member in members)

    def plane_pids(self) -> set[int]:
        """Return the pids on this machine of all control-plane processes."""
        pids = set()
        for pid in machine.cgroup_pids(host.machine.cgroups[0] for host in self.lab.hosts):
            with suppress(OSError):
                if os.path.basename(os.readlink(f"/proc/{pid}/exe")) in layers.COMPONENTS:
                    pids.add(pid)
        return pids

    def wait_plane(self, *, ready: bool = True) -> None:
        """Wait until the whole control plane runs and, with ``ready``, until the API servers are ready."""
        count = len(layers.COMPONENTS) * len(self._plane_members)
        self.wait("the control plane does not run", lambda: len(self.plane_pids()) == count)
        if ready:
            self.wait("an API server is not ready", self.api_ready)

    def logs(self, lines: int = 8) -> str:
        """Return the end of each running host's etcd log."""
        command = f"journalctl -u {self.layout.unit} -u 'kube*' -o cat -n {lines}"
        if self.layout.has_docker:
            command += f"; docker ps -a; docker logs --tail {lines} {install.CONTAINER} 2>&1"
        hosts = [host.name for host in self.lab.hosts if host.pid]
        return "".join(f"-- {host}\n{self.lab.ssh(host, f'({command}) | cut -c -400')}" for host in hosts)

    # -- the administrator

    def boot(self, *, without: Sequence[Member] = ()) -> None:
        """Power on the hosts of the remaining members, except those in ``without``."""
        if names := [member.host.name for member in self.members if member not in without]:
            self.lab.boot(*names)

    def reinstall_system(self, member: Member) -> None:
        """Give a host that is off a new disk, without etcd or a control plane. Its name, address and ssh key stay."""
        host = member.host
        machine.unmount_below(host.machine.directory)
        run(["rm", "-rf", "--one-file-system", host.machine.directory])
        machine.mount(host.machine)
        gateway = f"{options.subnet_prefix(self.lab.name)}.1"
        disk.write_host(host.root, host.identity, [other.identity for other in member.hosts], gateway)
        access.write_sshd(host.root, self.lab.directory / "keys", host.identity, "")
        self._write_system(member)
        for layer in map(Path, self.lab.options.layers):
            for path in layer.rglob("*"):
                if not path.is_dir():
                    (host.root / path.relative_to(layer)).unlink()
        self.without_plane.add(host.name)

    def install_etcd(self, member: Member, *, join: bool) -> None:
        """Install etcd on a reinstalled host. With ``join``, also add its member and start it, as installers do."""
        shutil.copytree(self.lab.options.layers[0], member.host.root, symlinks=True, dirs_exist_ok=True)
        install.prepare(member, self.lab.pki)
        state = self.layout.after_bootstrap
        if join:
            peers = (("initial-cluster", self._add_member(member)),)
            member, state = replace(member, layout=replace(self.layout, extra=self.layout.extra + peers)), "existing"
        command = install.configure(member, state, QUOTA, start=join)
        if self.layout.in_container:
            command = f"docker load -i {layers.ARCHIVES}/etcd.tar && ({command})"
        self.lab.ssh(member.host.name, command, timeout=WAIT_SECONDS)

    def _add_member(self, member: Member) -> str:
        """Add a member, and return its ``initial-cluster``. Only RKE removes the old member itself."""
        if self.layout.image.startswith("rancher/"):
            self.remove_member(member)
        output = self._change_members(member, "add", member.name, f"--peer-urls={member.peer_url}")
        return output.partition('ETCD_INITIAL_CLUSTER="')[2].partition('"')[0]

    def remove_member(self, member: Member) -> None:
        """Remove a member from the cluster with etcdctl, if it is listed."""
        for old in self._member_list(self._other_serving(member))["members"]:
            if member.peer_url in old["peerURLs"]:
                self._change_members(member, "remove", f"{old['ID']:x}")

    def _other_serving(self, member: Member) -> Member:
        others = [other for other in self.members if other.name != member.name]
        self.wait("no other member serves", lambda: any(map(self.serves, others)))
        return next(filter(self.serves, others))

    def _change_members(self, member: Member, *args: str) -> str:
        """Run ``etcdctl member`` against another member until etcd accepts the change."""
        for _ in attempts(CHANGE_SECONDS, 1):
            try:
                return self.etcdctl(self._other_serving(member), "member", *args)
            except LabError as err:
                failure = err
        raise failure

    def restart(self, member: Member, command: str) -> None:
        """Run a command that restarts a member, and wait until its new process answers."""
        started = self._metric(member, "process_start_time_seconds")
        self.lab.ssh(member.host.name, command, timeout=WAIT_SECONDS)
        self.wait("etcd does not restart", lambda: self._metric(member, "process_start_time_seconds") > started)

    def take_backups(self) -> None:
        """Run each host's own backup job, if the layout has one."""
        if job := self.layout.backups:
            self._on_each(lambda member: backups.command(member, job))

    def change_quota(self, member: Member, quota: int, *, reinstall: bool = False) -> None:
        """Change a member's original quota, restart the member, and wait until it reports the new one.

        The value is edited in place. With ``reinstall``, and for a container, the installer runs again instead.
        """
        if reinstall or self.layout.in_container:
            command = install.configure(member, self.layout.after_bootstrap, quota)
        else:
            for path in filter(Path.exists, map(member.path, install.editable_files(self.layout))):
                path.write_text(path.read_text().replace(str(QUOTA), str(quota)))
            command = install.restart_command(self.layout)
        self.restart(member, command)
        self.wait_healthy()
        if (actual := self._metric(member, "etcd_server_quota_backend_bytes")) != quota:
            raise LabError(f"the quota on {member.host.name} was changed to {quota}, but etcd uses {actual:.0f}")

    def _write_disks(self) -> dict[str, str]:
        """Write every host's files, and return the shell command that each must run after its first boot."""
        (self.lab.directory / LAYOUT_FILE).write_bytes(msgspec.json.encode(self.layout))
        if self.layout.second_address:
            shutil.rmtree(self.lab.pki)
            names = {
                member.host.name: (member.host.name, member.host.address, member.address) for member in self.members
            }
            certificates.generate(self.lab.pki, names)
        if self.layout.plane:
            certificates.generate(self.lab.pki / "plane", {"plane": [host.address for host in self.lab.hosts]})
        return {member.host.name: self._write_disk(member) for member in self.members}

    def _write_system(self, member: Member) -> None:
        """Set up the container runtimes, which are part of a lab host's operating system."""
        layout = self.layout
        if layout.has_docker or layout.has_kubelet:
            disk.install_unit(member.host.root, "lab-kubelet-host", kubeadm.host_unit())
        if layout.has_docker:
            machine.bind_outside_overlay(member.host.machine, "var/lib/docker")
            member.write("/etc/docker/daemon.json", json.dumps(DOCKER))
        if layout.has_kubelet:
            machine.bind_outside_overlay(member.host.machine, kubeadm.OVERLAY_SNAPSHOTS)

    def _write_disk(self, member: Member) -> str:
        layout, commands = self.layout, []
        self._write_system(member)
        if layout.read_only_units:
            member.write("/etc/fstab", f"{UNITS} {UNITS} none bind,ro 0 0\n")
        install.prepare(member, self.lab.pki)
        start = install.configure(member, "new", QUOTA)
        if layout.in_container:
            commands += [f"docker load -i {layers.ARCHIVES}/etcd.tar", start]
        if layout.backups:
            backups.install(member, layout.backups)
        if layout.plane:
            commands += plane.install(member, layout.plane, self.lab.pki / "plane")
        return " && ".join(f"({command})" for command in commands)

    def _finish_bootstrap(self) -> None:
        self.wait_healthy()
        state = self.layout.after_bootstrap
        if state != "new" and self.layout.in_container:
            self._on_each(lambda member: install.configure(member, state, QUOTA))
            self.wait_healthy()
        elif state != "new":
            for member in self.members:
                install.configure(member, state, QUOTA)
            self._on_each(lambda _: "systemctl daemon-reload")
        if self.layout.auth:
            for command in (f"user add root:{PASSWORD}", "auth enable"):
                self.etcdctl(self.members[0], "--user=", *command.split())
        self.wait_plane()

    def _on_each(self, command: Callable[[Member], str]) -> None:
        scripts = {member.host.name: script for member in self.members if (script := command(member))}
        parallel_map(lambda host: self.lab.ssh(host, scripts[host], timeout=WAIT_SECONDS), [*scripts])

    def _tls_files(self) -> list[str]:
        return [str(self.lab.pki / f"{name}.pem") for name in ("ca", "admin-node1", "admin-node1-key")]

    def _tls(self, protocol: str) -> ssl.SSLContext | None:
        if not self.layout.client_tls:
            return None
        ca, cert, key = self._tls_files()
        context = ssl.create_default_context(cafile=ca)
        context.load_cert_chain(cert, key)
        context.set_alpn_protocols([protocol])
        return context

    @contextmanager
    def _client(self, member: Member) -> Iterator[client.Client]:
        with client.connect(member.host, member.address, CLIENT_PORT, self._tls("h2")) as connection:
            session = client.Client(connection)
            if self.layout.auth:
                session.log_in("root", PASSWORD)
            yield session

    def _get_from_etcd(self, member: Member, path: str) -> str:
        return _get(member, member.address, CLIENT_PORT, self._tls("http/1.1"), path)

    def _metric(self, member: Member, name: str) -> float:
        match = re.search(rf"^{name} (\S+)", self._get_from_etcd(member, "/metrics"), re.MULTILINE)
        return float(match[1]) if match else 0


def _get(member: Member, address: str, port: int, context: ssl.SSLContext | None, path: str) -> str:
    """Return the body of a successful HTTP request from a member's host, or an empty string."""
    with suppress(OSError, http.client.HTTPException), closing(http.client.HTTPConnection(address, port)) as connection:
        connection.sock = client.connect(member.host, address, port, context)
        connection.request("GET", path)
        response = connection.getresponse()
        return response.read().decode() if response.status == http.client.OK else ""
    return ""
