"""Run a MinIO server with TLS on loopback."""

import base64
import contextlib
import json
import os
import secrets
import shutil
import ssl
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

from lab.machines import certificates
from lab.programs import LabError, run
from lab.tools import conda
from requorum.base.runtime.polling import wait_until
from requorum.features.rehearsal.cluster import free_ports
from requorum.hosts.system import commands
from requorum.inventory.backups import StoreSettings

ACCESS_KEY, SECRET_KEY = "lab-admin", "lab-admin-secret"
KMS_KEY = "lab-key"


@dataclass(frozen=True)
class Minio:
    """A running server."""

    directory: Path
    port: int

    @property
    def endpoint(self) -> str:
        """The server's URL."""
        return f"https://127.0.0.1:{self.port}"

    @property
    def ca_file(self) -> str:
        """The path of the CA that signed the server's certificate."""
        return str(self.directory / "pki/ca.pem")

    @property
    def env(self) -> dict[str, str]:
        """The variables that point an S3 client at this server, as its administrator."""
        return {
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_CA_BUNDLE": self.ca_file,
            "AWS_EC2_METADATA_DISABLED": "true",
            "NO_PROXY": "127.0.0.1",
            "no_proxy": "127.0.0.1",
        }

    def bucket(self, *, locked: bool = False) -> str:
        """Create a bucket and return its name. With ``locked``, object lock retains each object for a day."""
        name = f"b-{secrets.token_hex(6)}"
        self.mc("mb", *(["--with-lock"] if locked else []), f"lab/{name}")
        if locked:
            self.mc("retention", "set", "--default", "compliance", "1d", f"lab/{name}")
        return name

    def store(self, bucket: str = "", **options: Any) -> StoreSettings:
        """Return the settings of a store with the prefix ``etcd``, in a new bucket by default."""
        options = {"endpoint": self.endpoint, "ca_file": self.ca_file, **options}
        return StoreSettings(url=f"s3://{bucket or self.bucket()}/etcd", **options)

    def user(self, *actions: str) -> dict[str, str]:
        """Create a user who is allowed only ``actions``, such as "s3:PutObject", and return their variables."""
        name, secret = f"u-{secrets.token_hex(6)}", secrets.token_hex(12)
        policy = self.directory / f"{name}.json"
        statement = {"Effect": "Allow", "Action": actions, "Resource": ["arn:aws:s3:::*"]}
        policy.write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
        keys = ("--access-key", name, "--secret-key", secret)
        self.mc("admin", "user", "svcacct", "add", "lab", ACCESS_KEY, *keys, "--policy", str(policy))
        return self.env | {"AWS_ACCESS_KEY_ID": name, "AWS_SECRET_ACCESS_KEY": secret}

    def mc(self, *args: str) -> str:
        """Run MinIO's client, in which this server is named ``lab``, and return its output."""
        program = conda.environment("mc", "minio-client=2025.08.13.08.35.41") / "bin/mc"
        env = {
            "HOME": str(self.directory),
            "MC_HOST_lab": f"https://{ACCESS_KEY}:{SECRET_KEY}@127.0.0.1:{self.port}",
            "MC_UPDATE": "off",
            "SSL_CERT_FILE": self.ca_file,
        }
        return run([program, "--config-dir", self.directory / "mc", "--quiet", *args], env=env).stdout

    def connect(self) -> HTTPSConnection:
        """Return a new connection to the server."""
        return HTTPSConnection(
            "127.0.0.1", self.port, timeout=60, context=ssl.create_default_context(cafile=self.ca_file)
        )

    def is_ready(self) -> bool:
        """Return whether the server accepts writes."""
        with contextlib.suppress(OSError), contextlib.closing(self.connect()) as connection:
            connection.request("GET", "/minio/health/cluster")
            return connection.getresponse().status == 200
        return False


def server_program() -> Path:
    """Return the server's binary, downloading it if needed."""
    return conda.environment("minio", "minio-server=2025.01.20.14.49.07") / "bin/minio"


@contextlib.contextmanager
def running(directory: Path) -> Iterator[Minio]:
    """Run a server that keeps its files in ``directory``, downloading MinIO if needed."""
    certificates.generate(directory / "pki", {"s3": []})
    shutil.copy(directory / "pki/member-s3.pem", directory / "pki/public.crt")
    shutil.copy(directory / "pki/member-s3-key.pem", directory / "pki/private.key")
    server = Minio(directory, free_ports(1)[0])
    env = {
        **dict.fromkeys(("MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"), "off"),
        "HOME": str(directory),
        "MINIO_CI_CD": "on",  # reserves less memory
        "MINIO_ROOT_USER": ACCESS_KEY,
        "MINIO_ROOT_PASSWORD": SECRET_KEY,
        "MINIO_KMS_SECRET_KEY": f"{KMS_KEY}:{base64.b64encode(os.urandom(32)).decode()}",
    }
    argv = [
        str(server_program()),
        "server",
        f"--address=127.0.0.1:{server.port}",
        f"--certs-dir={directory}/pki",
        f"{directory}/data",
    ]
    with (
        (directory / "log").open("w") as log,
        subprocess.Popen(argv, env=env, stdout=log, stderr=log, preexec_fn=commands.die_with_parent) as process,
    ):
        try:
            wait_until(lambda: process.poll() is not None or server.is_ready(), 120)
            if not server.is_ready():
                raise LabError(f"MinIO did not start: {(directory / 'log').read_text()[-1000:]}")
            yield server
        finally:
            process.kill()
