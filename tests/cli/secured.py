"""Real clusters with authentication enabled, and a record of the writes that etcd acknowledged or denied."""

import base64
import json
import subprocess
from dataclasses import dataclass, field

from lab.machines import certificates
from lab.programs import run
from requorum.features.rehearsal import cluster

from . import clusters
from .process import wait_until

MARK = "s3cr3tmark"
PASSWORD = f" {MARK}: 'a' \"b\" $HOME \\n é"
ROOT, APP = ("root", PASSWORD), ("app", "app-password")


@dataclass
class Secured(clusters.Cluster):
    """``app`` may write only below /app/. ``acknowledged`` has the revision of each key that was written."""

    tls: tuple[str, ...] = ()
    acknowledged: dict[str, int] = field(default_factory=dict)

    @property
    def login(self):
        """The options with root's password."""
        return self.password_file(PASSWORD)

    def password_file(self, password):
        path = self.root / f"password-{len(password)}"
        path.write_text(f"{password}\r\n", encoding="utf-8-sig")
        return "--etcd-password-file", path

    def ctl(self, *words, user=ROOT, member=None, given="", check=True):
        env = {"ETCDCTL_API": "3", **({"ETCDCTL_USER": ":".join(user)} if user else {})}
        url = (member or self.first).client_url.replace("http:", "https:" if self.tls else "http:")
        argv = [self.etcd_dir / "etcdctl", f"--endpoints={url}", "--dial-timeout=10s", *self.tls, *words]
        result = subprocess.run(argv, env=env, input=given, capture_output=True, text=True, timeout=60, check=False)
        assert not (check and result.returncode), result.stderr
        return result

    def launch(self, members):
        for member in members:
            with (member.directory / "etcd.log").open("ab") as log:
                argv = [self.etcd_dir / "etcd", "--config-file", member.config]
                self.running.append(subprocess.Popen(argv, stdout=log, stderr=log, env={}))

    def start(self):
        self.launch(self.members)
        wait_until(
            lambda: not any(self.ctl("get", "x", member=m, check=False).returncode for m in self.members), "etcd serves"
        )

    def kill(self):
        """Kill all members, including those that requorum started."""
        super().kill()
        cluster.kill_processes_under(self.root)

    def enable(self):
        for name, password in (ROOT, APP):
            self.ctl("user", "add", f"{name}:{password}", user=None)
            self.ctl("role", "add", name, user=None)
            self.ctl("user", "grant-role", name, name, user=None)
        self.ctl("role", "grant-permission", "app", "--prefix", "readwrite", "/app/", user=None)
        self.ctl("auth", "enable", user=None)

    def write(self, count):
        """Write keys between two denied writes. Each is conditional on the revision of the one before."""
        self.denied_write()
        for _ in range(count):
            key = f"/app/{len(self.acknowledged)}"
            condition = "".join(f'mod("{last}") = "{at}"\n' for last, at in [*self.acknowledged.items()][-1:])
            response = json.loads(self.ctl("-w=json", "txn", user=APP, given=f"{condition}\nput {key} v\n\n\n").stdout)
            assert response["succeeded"]
            self.acknowledged[key] = response["header"]["revision"]
        self.denied_write()

    def denied_write(self):
        assert "permission denied" in self.ctl("put", "/forbidden", "v", user=APP, check=False).stderr

    def stored(self, member):
        response = json.loads(self.ctl("-w=json", "get", "--prefix", "/", member=member).stdout)
        return {base64.b64decode(pair["key"]).decode(): pair["mod_revision"] for pair in response.get("kvs", [])}

    def assert_intact(self):
        """Assert that every member has exactly the acknowledged writes, and that permissions still apply."""
        assert [self.stored(member) for member in self.members] == [self.acknowledged] * len(self.members)
        assert self.ctl("get", "/app/0", user=None, check=False).returncode
        self.denied_write()

    def command(self, *words):
        """Return a confirmed command. Every rebuild changes the name that confirms it."""
        return *words, "-i", self.inventory, "--yes", "--confirm", clusters.confirmation(self.first, "secured")

    def use_tls(self):
        """Require client certificates from a CA without key usage, as Kubespray creates it."""
        ca = self.certificate("ca", signed=False)[0]
        cert, key = self.certificate("member")
        self.tls = (f"--cacert={ca}", f"--cert={cert}", f"--key={key}")
        for member in self.members:
            self.replace_in_config(member, member.client_url, member.client_url.replace("http:", "https:"))
            lines = (f"cert-file: {cert}", f"key-file: {key}", f"trusted-ca-file: {ca}", "client-cert-auth: true")
            self.set(member, client_transport_security="".join(f"\n  {line}" for line in lines))

    def certificate(self, name, *, signed=True, usage=""):
        cert, key = self.root / f"{name}.pem", self.root / f"{name}-key.pem"
        signing = (
            *("-CA", self.root / "ca.pem", "-CAkey", self.root / "ca-key.pem"),
            *("-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1"),
            *(("-addext", f"extendedKeyUsage={usage}") if usage else ()),
        )
        run(
            [
                "openssl",
                "req",
                "-x509",
                *certificates.KEY_OPTIONS,
                "-subj",
                f"/CN={name}",
                "-out",
                cert,
                "-keyout",
                key,
                *(signing if signed else ()),
            ]
        )
        return cert, key

    def move_http(self):
        """Serve /health and /metrics on another port than gRPC."""
        for member, port in zip(self.members, cluster.free_ports(len(self.members)), strict=True):
            self.set(member, listen_client_http_urls=f"http://127.0.0.1:{port}")


def lay_out(root, etcd_dir, size, *, later=0, **settings):
    secured = Secured(root, etcd_dir, cluster.write_configs(root, size, etcd_dir, "secured", joining_later=later))
    for member in secured.members:
        secured.set(member, bcrypt_cost="4", **settings)
    return secured
