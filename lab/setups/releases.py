"""Install the lab's etcd chart with Helm, on local volumes, and act as a client of its members."""

import base64
import json
import os
import shutil
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from lab.lab import Lab
from lab.machines import certificates, network
from lab.programs import LabError, run
from lab.setups import workloads
from requorum.base.runtime.polling import wait_until

NAME = "etcd"
READY_SECONDS = 240.0
_USER = 1001
_TLS_LAYOUTS = ("kamaji", "vcluster")


@dataclass(frozen=True, slots=True)
class Release:
    """The StatefulSet ``etcd`` in a namespace of its own, which enforces the restricted Pod Security level."""

    lab: Lab
    namespace: str
    values: dict[str, Any]
    spares: set[int] = field(default_factory=set)
    """The members whose first volume has been deleted."""

    @classmethod
    def install(cls, lab: Lab, namespace: str, **values: Any) -> "Release":
        """Install the chart, and wait until its pods are ready. Raises LabError."""
        image = workloads.SCRIPTED_IMAGE if values.get("layout") == "bitnami" else workloads.PLAIN_IMAGE
        release = cls(lab, namespace, {"replicas": 3, "layout": "plain", "image": image, **values})
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        objects = [{"kind": "Namespace", "metadata": {"name": namespace, "labels": labels}}, *release._prerequisites()]
        release.create(*({"apiVersion": "v1", **item} for item in objects))
        release.helm("install")
        release.wait_ready()
        if password := values.get("rootPassword"):
            run(release._etcdctl(0, "user", "add", f"root:{password}"))
            run(release._etcdctl(0, "auth", "enable"))
        return release

    def remove(self) -> None:
        """Delete whatever exists of the release: its namespace, volumes, files and own StorageClass."""
        self.kubectl("delete", "statefulsets,pods", "--all", "--grace-period=1")
        volumes = [name for name in self.kubectl("get", "pv", "-o=name").split() if f"/{self.namespace}-" in name]
        classes = [f"storageclass/{name}"] if (name := self.values.get("storageClass")) else []
        self.kubectl("delete", f"namespace/{self.namespace}", *volumes, *classes, "--ignore-not-found", "--wait=false")
        for directory in (self._pki, *(self._directory(number, "") for number in range(len(self.lab.hosts)))):
            shutil.rmtree(directory, ignore_errors=True)
        (self.lab.directory / f"{self.namespace}.json").unlink(missing_ok=True)

    @property
    def client_certificate(self) -> tuple[Path, Path] | None:
        """A client's certificate and key, if the layout has TLS."""
        files = self._pki / "admin-etcd.pem", self._pki / "admin-etcd-key.pem"
        return files if self.values["layout"] in _TLS_LAYOUTS else None

    @property
    def ordinals(self) -> range:
        """The ordinals of the members."""
        return range(self.values["replicas"])

    def helm(self, command: str, **values: object) -> None:
        """Run ``helm install`` or ``helm upgrade``. Helm 4 applies the objects on the server."""
        (file := self.lab.directory / f"{self.namespace}.json").write_text(json.dumps(self.values | values))
        argv: list[str | Path] = [
            workloads.program("helm"),
            command,
            NAME,
            workloads.CHART,
            "-n",
            self.namespace,
            "-f",
            file,
        ]
        env = {"PATH": os.environ["PATH"], "HOME": str(self.lab.directory), "KUBECONFIG": str(self.lab.kubeconfig)}
        run(network.enter(self.lab.name, argv), env=env, seconds=READY_SECONDS)

    def kubectl(self, *args: str) -> str:
        """Run kubectl in the release's namespace."""
        return self.lab.kubectl("-n", self.namespace, *args)

    def create(self, *objects: object) -> None:
        """Create objects in the release's namespace."""
        items = {"apiVersion": "v1", "kind": "List", "items": objects}
        self.lab.kubectl("-n", self.namespace, "create", "--validate=false", "-f", "-", stdin_json=items)

    def pods(self) -> dict[str, Any]:
        """Return the namespace's pods by name."""
        return {pod["metadata"]["name"]: pod for pod in json.loads(self.kubectl("get", "pods", "-o", "json"))["items"]}

    def volume(self, ordinal: int) -> Path:
        """Return the path of a member's volume on this machine."""
        if ordinal not in self.spares:
            return self._directory(ordinal, f"data-{NAME}-{ordinal}")
        name = self.kubectl("get", f"pvc/data-{NAME}-{ordinal}", "-o=jsonpath={.spec.volumeName}")
        namespace, _, number = name.partition("-spare-")
        return self._directory(int(number), f"spare-{number}", namespace)

    def delete_claim(self, ordinal: int, *, retain: bool = False) -> None:
        """Delete a member's claim and pod. Unless it is retained, its volume goes too, and a spare one is offered."""
        claim = f"data-{NAME}-{ordinal}"
        if not retain:
            spare = self._new_volume(ordinal, f"spare-{ordinal}")
            del spare["spec"]["claimRef"]
            self.create({"apiVersion": "v1", **spare})
        self.kubectl("delete", f"pvc/{claim}", "--wait=false")
        self.kubectl("delete", f"pod/{NAME}-{ordinal}", "--ignore-not-found", "--grace-period=1")
        if not retain:
            self.kubectl("delete", f"pv/{self.namespace}-{claim}")
            shutil.rmtree(self.volume(ordinal))
            self.spares.add(ordinal)
        else:
            self.kubectl("wait", f"pv/{self.namespace}-{claim}", "--for=jsonpath={.status.phase}=Released")

    def data_dir(self, ordinal: int) -> Path:
        """Return the path of a member's data dir on this machine."""
        return self.volume(ordinal) / ("data" if self.values["layout"] == "bitnami" else "")

    def wait_ready(self) -> None:
        """Wait until every member's own pod is ready. Raises LabError on timeout."""

        def is_ready() -> bool:
            pods = self.pods()
            states = [pods.get(f"{NAME}-{n}", {}).get("status", {}).get("containerStatuses") for n in self.ordinals]
            return all(state and state[0]["ready"] for state in states) and all(map(self.is_serving, self.ordinals))

        if not wait_until(is_ready, READY_SECONDS, 1):
            logs = self.lab.operator(
                self.lab.kubectl_argv("-n", self.namespace, "logs", f"{NAME}-0", "--tail=10"), capture_output=True
            )
            raise LabError(f"etcd is not ready in {self.namespace}:\n{self.kubectl('get', 'pods')}{logs.stdout}")

    def is_serving(self, ordinal: int) -> bool:
        """Return whether a member answers a linearizable read."""
        return run(self._etcdctl(ordinal, "get", "health"), check=False).returncode == 0

    def client_argv(self, ordinal: int = 0) -> list[str]:
        """Return the etcdctl command line for a member, from the operator's machine."""
        password = self.values.get("rootPassword")
        return self._etcdctl(ordinal, *([f"--user=root:{password}"] if password else []))

    def _etcdctl(self, ordinal: int, *args: str) -> list[str]:
        address = self.kubectl("get", f"pod/{NAME}-{ordinal}", "--ignore-not-found", "-o=jsonpath={.status.podIP}")
        scheme, flags = "http", ["--command-timeout=3s", "--dial-timeout=3s"]
        if files := self.client_certificate:
            scheme = "https"
            flags += [f"--cert={files[0]}", f"--key={files[1]}", "--insecure-skip-tls-verify"]
        if args[:1] == ("get",) and (password := self.values.get("rootPassword")):
            flags.append(f"--user=root:{password}")
        endpoint = f"--endpoints={scheme}://{address or '127.0.0.1'}:2379"
        return network.enter(self.lab.name, [Path(self.lab.options.etcd_dir, "etcdctl"), endpoint, *flags, *args])

    @property
    def _pki(self) -> Path:
        return self.lab.directory / f"{self.namespace}-pki"

    def _directory(self, ordinal: int, claim: str, namespace: str = "") -> Path:
        return (
            self.lab.hosts[ordinal % len(self.lab.hosts)].root
            / "var/lib/volumes"
            / (namespace or self.namespace)
            / claim
        )

    def _prerequisites(self) -> list[dict[str, Any]]:
        objects = [self._new_volume(ordinal, f"data-{NAME}-{ordinal}") for ordinal in self.ordinals]
        for ordinal in self.ordinals if self.values["layout"] == "bitnami" else ():
            (self.volume(ordinal) / "first-start").touch()
        if name := self.values.get("storageClass"):
            fields = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
            objects.append(
                {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name}, **fields}
            )
        if self.values.get("disasterRecovery"):
            shared = self._new_volume(0, f"{NAME}-snapshots", shared=True)
            spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
            claim = {"kind": "PersistentVolumeClaim", "metadata": {"name": f"{NAME}-snapshots"}, "spec": spec}
            objects += [shared, claim]
        if self.values["layout"] in _TLS_LAYOUTS:
            domain = f"{NAME}-headless.{self.namespace}"
            names = [f"{NAME}-{n}.{domain}{end}" for n in self.ordinals for end in ("", ".svc.cluster.local")]
            certificates.generate(self._pki, {NAME: names})
            files = ("ca.pem", "member-etcd.pem", "member-etcd-key.pem")
            data = {name: base64.b64encode((self._pki / name).read_bytes()).decode() for name in files}
            objects.append({"kind": "Secret", "metadata": {"name": f"{NAME}-certs"}, "data": data})
        return objects

    def _new_volume(self, ordinal: int, claim: str, *, shared: bool = False) -> dict[str, Any]:
        """Return a volume for a claim. The lab has no shared storage, so each node has its own copy of a shared one."""
        for number in range(len(self.lab.hosts)) if shared else [ordinal]:
            self._directory(number, claim).mkdir(parents=True, exist_ok=True)
            shutil.chown(self._directory(number, claim), _USER, _USER)
        nodes = [host.name for host in self.lab.hosts]
        node = {"key": "kubernetes.io/hostname", "operator": "In"}
        term = {"matchExpressions": [{**node, "values": nodes if shared else [nodes[ordinal % len(nodes)]]}]}
        return {
            "kind": "PersistentVolume",
            "metadata": {"name": f"{self.namespace}-{claim}"},
            "spec": {
                "capacity": {"storage": "1Gi"},
                "accessModes": ["ReadWriteOnce"],
                "storageClassName": self.values.get("storageClass") or workloads.STORAGE_CLASS,
                "claimRef": {"namespace": self.namespace, "name": claim},
                "local": {"path": f"/var/lib/volumes/{self.namespace}/{claim}"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            },
        }
