"""Fill a new member's data dir by letting a temporary etcd join the cluster in its place.

This is for a member whose settings cannot be changed, and whose peers have no ``initial-advertise-peer-urls``. Such a
leader tells a new member to reply to localhost, so :mod:`.joining_wal` would never catch up.

The member stays fenced throughout. The temporary etcd serves clients only on a socket in a private directory. An
interrupted run leaves it running: a resume waits for it, and a rollback stops it like any etcd on the member's files.
"""

from collections.abc import Callable
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.runtime.polling import attempts, wait_until
from requorum.base.shell import shell_scripts
from requorum.deployments.config import MemberConfig
from requorum.etcd import server_messages
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands, files, ownership, processes

CATCH_UP_SECONDS = 3600.0
_START_SECONDS = 30.0
_READY = "ready to serve client requests"
"""etcd 3.4 to 3.7 log this once they have applied their own first entry, and so know the current members."""


def advertises_itself(config: MemberConfig) -> bool:
    """Return whether a member, as leader, would tell a new member its real peer URLs."""
    return any(setting.name == "initial-advertise-peer-urls" for setting in config.settings)


def command(etcd: str, config: MemberConfig, initial_cluster: str) -> list[str]:
    """Return the temporary etcd's command line. Its relative paths are in the scratch directory."""
    flags = {
        "name": config.name,
        "data-dir": "data",
        "wal-dir": config.wal_dir,
        "initial-cluster": initial_cluster,
        "initial-cluster-state": "existing",
        "initial-advertise-peer-urls": ",".join(config.peer_urls),
        "listen-peer-urls": ",".join(config.listen_peer_urls or config.peer_urls),
        "advertise-client-urls": config.advertised_client_url,
        "listen-client-urls": "unix://client:0",
        "enable-grpc-gateway": "false",
        "quota-backend-bytes": str(config.quota),
    }
    names, trust = {setting.name for setting in config.settings}, []
    if peer := config.peer:
        flags |= {"peer-trusted-ca-file": peer.ca, "peer-cert-file": peer.cert, "peer-key-file": peer.key}
    elif "peer-key-file" in names and config.private_keys:  # the peer's files are listed last
        flags |= {"peer-cert-file": config.certificates[-1], "peer-key-file": config.private_keys[-1]}
        trust = ["env", f"SSL_CERT_FILE={config.ca}"] if config.ca else []
    elif config.peer_urls[0].startswith("https"):
        flags["peer-auto-tls"] = "true"
    return [*trust, etcd, *(f"--{name}={value}" for name, value in flags.items())]


def join(
    host: Connection, argv: list[str], config: MemberConfig, user: str, scratch: Path, check: Callable[[], None]
) -> None:
    """Run ``argv`` until it has caught up, then give its files to ``user``. ``check`` may raise to end the wait."""
    data_dir, wal_dir, log = Path(config.data_dir), Path(config.wal_dir), scratch / "etcd.log"

    def is_running() -> bool:
        return bool(host.call(processes.find_holders, [data_dir, wal_dir, scratch / "data"]))

    def read_log() -> str:
        return host.call(files.read_tail, log, 1 << 20).decode(errors="replace")

    if not is_running():
        for directory in (scratch, data_dir, data_dir / "member"):
            host.call(files.make_dir, directory)
        script = shell_scripts.load("runs/support/scripts/start_joining_etcd.sh")
        host.call(commands.run, ["sh", "-c", script, "sh", scratch, data_dir / "member", *argv], seconds=_START_SECONDS)
    for _ in attempts(CATCH_UP_SECONDS, 0.5):
        check()
        if _READY in read_log():
            break
        if not wait_until(is_running, _START_SECONDS):
            raise RequorumError(f"{config.name} could not join: {server_messages.cause_of_exit(read_log())}")
    else:
        raise RequorumError(f"{config.name} did not catch up with the cluster", hint=f"read {log} on {host.name}")
    host.call(processes.stop_holders, [data_dir, wal_dir])
    for path in (wal_dir / "0.tmp", wal_dir / "1.tmp", scratch):  # the member could not reuse root's spare segment
        host.call(files.remove_created, path)
    if user != "root":
        host.call(ownership.give_to_user, data_dir, wal_dir, user)
