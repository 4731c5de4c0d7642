"""Faults of a lab's hosts that leave the data intact, an operator who follows on-call, and the final check.

Most faults are set up while the hosts are off: call ``world.lab.cut()`` before, and ``world.lab.boot()`` after.
"""

import base64
import datetime
import json
import math
import os
import re
import shlex
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from lab.machines import network
from lab.programs import LabError
from lab.setups import kubeadm
from requorum.cli.terminal import wrapping
from requorum.features.rehearsal import damage
from tests import suggested
from tests.cli.terminal import Terminal
from tests.field.operator import host_commands
from tests.limits import scaled_timeout

from .world import World

KUBELET_PEM = "var/lib/kubelet/pki/kubelet-client-current.pem"
ETCD_CERTIFICATES = ("etcd/server", "etcd/peer", "etcd/healthcheck-client", "apiserver-etcd-client")
KUBERNETES_CERTIFICATES = ("apiserver", "apiserver-kubelet-client")
DATA = "/var/lib/etcd"
DISK = "/srv/disk"
"""The lab's hosts have no block devices, so a volume is a directory with a bind mount."""
UNIT = "var-lib-etcd.mount"
DECLARE = {
    "fstab": f"echo '{DISK} {DATA} none bind,nofail 0 0' >>/etc/fstab",
    "unit": f"printf '[Mount]\\nWhat={DISK}\\nWhere={DATA}\\nOptions=bind\\n[Install]\\nWantedBy=multi-user.target\\n'"
    f" >/etc/systemd/system/{UNIT} && systemctl enable {UNIT}",
}
_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----\n", re.DOTALL)
_ESCAPE = re.compile(r"\x1b\[[\d;?]*[A-Za-z]")
_SECONDS_FOR_A_PROMPT = 30
"""How long output may end like a prompt that the operator does not know."""
_MAX_QUESTIONS = 25


def on_disk(root: Path, path: str) -> Path:
    """Return a host's file as seen from outside. An absolute link points into the host's own disk."""
    file = root / path.lstrip("/")
    return root / str(file.readlink()).lstrip("/") if file.is_symlink() else file


def _expired(raw: bytes, ca: Path) -> bytes:
    """Return PEM data with its certificate signed again, so that it expired yesterday."""
    old, now = x509.load_pem_x509_certificate(raw), datetime.datetime.now(datetime.UTC)
    key: Any = serialization.load_pem_private_key(ca.with_suffix(".key").read_bytes(), None)
    dates = (now - datetime.timedelta(days=366), now - datetime.timedelta(days=1))
    builder = x509.CertificateBuilder(
        old.issuer, old.subject, old.public_key(), old.serial_number, *dates, [*old.extensions]
    )
    new = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    return _PEM.sub(lambda _: new, raw, count=1)


def expire_file(root: Path, path: str, ca: str | Path = "ca") -> None:
    """Let the certificate in a PEM file or kubeconfig expire. ``ca`` is a name in the host's pki, or a full path."""
    file, signer = on_disk(root, path), root / "etc/kubernetes/pki" / ca
    raw = file.read_bytes()
    if embedded := re.search(rb"client-certificate-data: (\S+)", raw):
        file.write_bytes(raw.replace(embedded[1], base64.b64encode(_expired(base64.b64decode(embedded[1]), signer))))
    elif _PEM.search(raw):
        file.write_bytes(_expired(raw, signer))


def expire_certificates(world: World, *names: str, etcd: bool = True, kubelet: bool = True) -> None:
    """Let all certificates but the CAs expire on the named hosts (by default all), as in a long time without power."""
    for host in [*map(world.lab.host, names)] or world.hosts:
        cas = {**dict.fromkeys(KUBERNETES_CERTIFICATES, "ca"), "front-proxy-client": "front-proxy-ca"}
        for name, ca in (cas | dict.fromkeys(ETCD_CERTIFICATES if etcd else (), "etcd/ca")).items():
            expire_file(host.root, f"etc/kubernetes/pki/{name}.crt", ca)
        for path in host.root.glob("etc/kubernetes/*.conf"):
            expire_file(host.root, str(path.relative_to(host.root)))
        if kubelet:
            expire_file(host.root, KUBELET_PEM)


def change_addresses(world: World, *names: str) -> dict[str, str]:
    """Give the named hosts (by default all) new addresses, and return the new address for each old one."""
    hosts = [*map(world.lab.host, names)] or world.hosts
    parts = {host.name: host.address.rpartition(".") for host in hosts}
    addresses = {name: f"{subnet}.{int(number) + 100}" for name, (subnet, _, number) in parts.items()}
    world.lab.change_addresses(addresses)
    return {host.address: addresses[host.name] for host in hosts}


def tear_dbs(world: World, *names: str) -> None:
    """Damage both meta pages of the db on the named hosts (by default all), so that etcd cannot open it."""
    for name in names or world.disks:
        damage.both_metas_flipped(world.disk(name).data_dir, Random(1))


def boot_without_disk(world: World, declared: str, *hosts: str) -> None:
    """Move the data to a volume, and boot while that volume is late. It appears once the hosts are up."""
    for host in hosts:
        world.lab.ssh(host, DECLARE[declared])
        # systemd would create the missing source of a bind mount, so a condition stands in for the missing device.
        drop_in = f"/etc/systemd/system/{UNIT}.d"
        world.lab.ssh(host, f"mkdir {drop_in}; printf '[Unit]\\nConditionPathExists=/run/disk\\n' >{drop_in}/late.conf")
    world.lab.cut()
    for host in map(world.lab.host, hosts):
        data = host.root / DATA[1:]
        status = data.stat()
        data.rename(host.root / DISK[1:])
        data.mkdir(mode=0o700)
        os.chown(data, status.st_uid, status.st_gid)
    world.lab.boot()
    for host in hosts:
        world.lab.ssh(host, "touch /run/disk")


@dataclass(frozen=True)
class Question:
    """A prompt, its answer, and the terminal row on which the prompt ends, counted from 1."""

    text: str
    answer: str
    row: int


@dataclass(frozen=True)
class Transcript:
    """A finished on-call. ``fixes`` has the host and command of each fix that the operator ran by hand."""

    code: int
    screen: str
    rows: int
    questions: list[Question]
    fixes: list[tuple[str, str]]

    @property
    def text(self) -> str:
        """The screen without its line breaks."""
        return " ".join(self.screen.split())

    @property
    def summary(self) -> str:
        """The counts, and each question and fix on a line of its own."""
        lines = [f"exit code {self.code}, {len(self.questions)} questions, {self.rows} rows"]
        lines += [f"row {question.row}: {question.text} [{question.answer}]" for question in self.questions]
        lines += [f"{host}# {command}" for host, command in self.fixes]
        return "\n".join(lines)


@dataclass(kw_only=True)
class Follower:
    """A tired but truthful operator, who types one on-call and agrees to whatever it offers.

    - ``lost``: the answer for each silent or blank host: "off", "gone" or "reinstalled".
    - ``backup``: the path of the newest backup, if there is one.
    - ``source``: the start of the ID of the source to choose. By default, the operator cancels.
    - ``runs_fixes``: whether to run the printed fixes. Otherwise, the operator stops at the first.

    The screen is saved as ``on-call-N.txt`` in the world's folder, even if the run fails.
    """

    world: World
    lost: Mapping[str, str] = field(default_factory=dict)
    backup: str = ""
    source: str = ""
    runs_fixes: bool = True
    columns: int = 80
    questions: list[Question] = field(default_factory=list)
    fixes: list[tuple[str, str]] = field(default_factory=list)

    def follow(self, args: Sequence[str] = ()) -> Transcript:
        """Run on-call to its end. Without ``args``, the hosts come from the lab's inventory."""
        world = self.world
        argv = [sys.executable, "-m", "requorum", "on-call", *(args or ("-i", str(world.inventory)))]
        path = world.folder / f"on-call-{len([*world.folder.glob('on-call-*.txt')])}.txt"
        with Terminal(network.enter(world.lab.name, argv), world.env, columns=self.columns) as terminal:
            try:
                self._answer_prompts(terminal, path)
                code, _ = terminal.end()
            finally:
                path.write_text(screen := _screen(terminal).rstrip())
        assert "Traceback" not in screen, screen
        return Transcript(code, screen, self._rows(screen), self.questions, self.fixes)

    def _answer_prompts(self, terminal: Terminal, path: Path) -> None:
        answered = 0
        seconds = 300
        while terminal.read(scaled_timeout(seconds)):
            screen, seconds = _screen(terminal), 300
            path.write_text(screen)
            lines = screen.split("\n")
            if len(lines) <= answered or not screen.endswith(": "):
                continue
            answer = self._answer("\n".join(lines[answered:]))
            if answer is None:
                seconds = _SECONDS_FOR_A_PROMPT
                continue
            answered = len(lines)
            self.questions.append(Question(lines[-1].strip(), answer, self._rows(screen)))
            assert len(self.questions) <= _MAX_QUESTIONS, f"on-call does not come to an end:\n{screen}"
            terminal.type(answer)
        assert not _screen(terminal).endswith(": "), f"the operator cannot answer:\n{_screen(terminal)}"

    def _answer(self, screen: str) -> str | None:
        """Return the answer to the prompt that ends ``screen``, the output since the last answer, or None."""
        text = " ".join(screen.split())
        if match := re.search(r"Is (\S+) off, gone or reinstalled\?[^?]*:$", text):
            return self.lost.get(match[1], "")
        if match := re.search(r"that (\S+) is powered off and will stay off\? \[y/N\]:$", text):
            hosts = [host for host in self.world.hosts if match[1] in (host.name, host.etcd_name)]
            return "n" if any(host.pid for host in hosts) else "y"
        if text.endswith("[y/N]:"):
            return "n" if text.endswith("Roll back the run? [y/N]:") else "y"
        if match := re.search(r"name \((\S+)\) to continue:$", text):
            return match[1]
        if re.search(r"Your newest backup[^?]*\(Enter to skip\):$", text):
            return self.backup
        if re.search(r"Number of the source[^:]*:$", text):
            numbers = re.findall(rf"^(\d+)  .*  {re.escape(self.source)}", screen, re.MULTILINE)
            return numbers[-1] if self.source and numbers else ""
        if re.search(r"Press Enter to look again[^:]*:$", text):
            return self._fix_by_hand(screen) if self.runs_fixes else "stop"
        return "" if re.search(r"Enter to \w+\):$", text) else None

    def _fix_by_hand(self, screen: str) -> str:
        """Run the fixes on ``screen`` as printed, or wait if it has none. Return the answer to the prompt."""
        fixes = printed_fixes(screen, [host.name for host in self.world.hosts])
        if not fixes:  # a wait, or a fix without a command
            last_answers = [question.answer for question in self.questions[-3:]]
            if last_answers == ["", "", ""]:
                return "stop"
            time.sleep(10)
        elif all(self.fixes.count(fix) > 1 for fix in fixes):
            return "stop"
        for host, command in fixes:
            self.fixes.append((host, command))
            self.world.lab.ssh(host, command, timeout=scaled_timeout(180))
        return ""

    def _rows(self, screen: str) -> int:
        return sum(max(1, math.ceil(len(line) / self.columns)) for line in screen.split("\n"))


def _screen(terminal: Terminal) -> str:
    return _ESCAPE.sub("", "\n".join(terminal.lines))


def printed_fixes(screen: str, hosts: Sequence[str]) -> list[tuple[str, str]]:
    """Return the host and command of each fix on a screen. A wrapped fix has its commands on rows of their own."""
    fixes = []
    for _, first, rest in re.findall(r"(?m)^( *)((?:fix:|run on) .*)((?:\n\1 +.*)*)", suggested.unwrapped(screen)):
        if match := re.fullmatch(r"run on (\S+): (.*)", first):
            fixes.append((match[1], match[2]))
            continue
        rows = [row.strip() for row in rest.split("\n")]
        quoted = [f"`{row}`" if _is_command(row) else row for row in rows]
        fixes += host_commands(" ".join([first, *quoted]), hosts)
    return [fix for fix in dict.fromkeys(fixes) if fix[0]]


def _is_command(row: str) -> bool:
    return "`" not in row and bool([*wrapping.find_commands(f"`{row}`")])


def follow_on_call(world: World, args: Sequence[str] = ()) -> tuple[int, str]:
    """Follow on-call up to its first fix by hand, and return the exit code and the screen, on which nothing wraps."""
    transcript = Follower(world=world, runs_fixes=False, columns=2000).follow(args)
    return transcript.code, transcript.screen


def kubectl(world: World, *args: str, host: str = "node1") -> str:
    """Run kubectl on a host with its own admin.conf, as its operator would."""
    return world.lab.ssh(host, ["kubectl", f"--kubeconfig={kubeadm.ADMIN}", "--request-timeout=10s", *args])


def create_objects(world: World) -> dict[str, object]:
    """Create some objects, and return the cluster's lasting ones for :func:`assert_kubernetes_works`."""
    for number in range(3):
        kubectl(world, "create", "configmap", f"kept-{number}", f"--from-literal=number={number}")
        kubectl(world, "create", "secret", "generic", f"kept-{number}", f"--from-literal=number={number}")
    return _objects(world)


def _objects(world: World) -> dict[str, object]:
    """Return the UID of each object that no controller replaces, with the data of those in the default namespace."""
    kinds = "namespaces,nodes,configmaps,secrets,serviceaccounts,services,daemonsets,deployments,roles,clusterroles"
    objects: dict[str, object] = {}
    for item in json.loads(kubectl(world, "get", kinds, "--all-namespaces", "-o=json"))["items"]:
        namespace, name, uid = (item["metadata"].get(key) for key in ("namespace", "name", "uid"))
        objects[f"{item['kind']}/{namespace}/{name}"] = (uid, item.get("data") if namespace == "default" else None)
    return objects


def assert_kubernetes_works(world: World, objects: dict[str, object], servers: Sequence[str] = ()) -> None:
    """Check that a new pod runs on every node, that all nodes are Ready, and that ``objects`` are intact.

    admin.conf must work on the hosts ``servers``, by default all. A node's status alone could be from before the outage.
    """

    def answers(host: str) -> bool:
        try:
            return kubectl(world, "get", "--raw=/readyz", host=host) == "ok"
        except LabError:
            return False

    for host in servers or [host.name for host in world.hosts]:
        world.wait(lambda host=host: answers(host), f"the API server is ready for {host}", seconds=150)
    (pause,) = (name for name in world.lab.ssh("node1", "ctr -n k8s.io images list -q").split() if "/pause:" in name)
    labels = {"app": "new"}
    pod = {
        "hostNetwork": True,
        "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "sleep", "image": pause, "imagePullPolicy": "Never"}],
    }
    # A DaemonSet's pods need the controller manager, the scheduler and every kubelet.
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    daemons = {"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"generateName": "new-"}, "spec": spec}
    create = f"echo {shlex.quote(json.dumps(daemons))} | kubectl --kubeconfig={kubeadm.ADMIN} create -o=name -f -"
    name = world.lab.ssh("node1", create).strip()
    ready = "-o=jsonpath={.status.numberReady}"
    world.wait(lambda: kubectl(world, "get", name, ready) == str(len(world.hosts)), "a new pod runs on each node", 240)
    kubectl(world, "wait", "--for=condition=Ready", "nodes", "--all", "--timeout=50s")
    kubectl(world, "delete", name, "--wait=false")
    now = _objects(world)
    changed = [key for key in objects if now.get(key) != objects[key]]
    assert not changed, changed
