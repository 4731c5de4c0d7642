"""A connection to the agent in a member's helper."""

import contextlib
import threading
import time
from collections.abc import Sequence
from pathlib import Path

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.runtime import barrier
from requorum.base.shell import shell_scripts
from requorum.hosts import activity
from requorum.hosts.credentials import Credentials
from requorum.hosts.remote import Notify, RemoteConnection
from requorum.hosts.rpc import bundle
from requorum.hosts.rpc.client import Channel
from requorum.hosts.ssh import client
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import commands, files, helper
from requorum.hosts.workloads import reuse
from requorum.hosts.workloads.base import Description, Workload
from requorum.hosts.workloads.container import ContainerWorkload
from requorum.hosts.workloads.pod import PodWorkload

_RETRY_SECONDS = 60.0
"""How long a helper that failed to start is not tried again. Each attempt can take minutes."""


class HelperConnection(RemoteConnection):
    """``ssh`` reaches the host of a container's engine. The helper is started on first use, and again if it is lost."""

    python_rejection = ""

    def __init__(
        self, name: str, address: Address, ssh: RemoteConnection | None, notify: Notify, announced: threading.Lock
    ) -> None:
        super().__init__(name, address, notify)
        target = address.workload
        assert target
        self._ssh, self._announced = ssh, announced
        kind = "pod" if target.statefulset else "container"
        self._note = (
            f"note: each member's volumes are read in a temporary helper {kind} with the image {target.helper_image}"
        )
        self.workload: Workload = PodWorkload(target) if target.statefulset else ContainerWorkload(target, ssh)
        self._pool = reuse.pool_for(address)
        self._has_kept_helper = False
        if self._pool and (kept := self._pool.idle.pop(address, None)):
            self.workload, self._ssh, self._has_kept_helper = kept.workload, kept.ssh, True
        self._failure: tuple[float, RequorumError] | None = None
        self._helper_variables: dict[str, str] = {}
        self._address = ""

    @property
    def engine_host(self) -> RemoteConnection | None:
        """The connection to the host of the container's engine, if that is reached over ssh."""
        return self._ssh

    @property
    def has_python(self) -> bool:
        """Connect, and return True. A helper without Python counts as unreachable."""
        return self._connect() is not None

    def _connect(self) -> Channel:
        with barrier.ignored(), self._lock:
            if self._channel is not None and self._channel.alive:
                return self._channel
            channel = self._adopt_agent(self._enter_kept_helper() or self._enter_new_helper())
            self._address = ""
            self._read_variables(channel)
            self._locate(channel, self.workload.describe())
            return channel

    def _enter_kept_helper(self) -> client.Session | None:
        """Start the agent in an earlier command's helper. Return None if there is none, or if it has exited since."""
        was_kept, self._has_kept_helper = self._has_kept_helper, False
        if was_kept:
            with contextlib.suppress(Unreachable):
                self.workload.describe(fresh=True)  # this also restores a lost login
                return self._start_agent()
        return None

    def _enter_new_helper(self) -> client.Session:
        if self._failure and time.monotonic() < self._failure[0]:
            raise self._failure[1]
        if self._announced.acquire(blocking=False):
            self._notify(self._note)
        try:
            with activity.waiting(self.name, lambda: "start a helper"):
                self.workload.close()
                self.workload.start_helper()
        except RequorumError as err:
            message = f"{self.name}: {err.message.removeprefix(f'{self.name}: ')}"
            failure = Unreachable(message, hint=err.advice, hosts=(self.name,))
            self._failure = time.monotonic() + _RETRY_SECONDS, failure
            raise failure from err
        return self._start_agent()

    def _start_agent(self) -> client.Session:
        script = shell_scripts.load("hosts/scripts/start_agent.sh")
        session = self.start_session(script, [bundle.BOOT, f"{client.TAG}=", "python3"])
        hello, banner = self._greet(session, lambda: "start the agent", sent=False)
        if "hello" in hello:
            return session
        session.discard()
        if "no_python" in hello:
            hint = "name an image with Python and sh, with `--helper-image IMAGE`"
            message = (
                f"{self.name}: cannot read the volume: the image of requorum's helper container has no usable python3"
            )
            raise Unreachable(message, hint=hint, hosts=(self.name,))
        reason = commands.last_line(session.stderr_tail()) or banner.strip() or "the session ended"
        raise Unreachable(
            f"{self.name}: cannot run a command in requorum's helper container: {reason}", hosts=(self.name,)
        )

    def _read_variables(self, channel: Channel) -> None:
        """Read the member's variables, and use the root password among them unless the operator gave credentials."""
        description = self.workload.describe()
        if description.expands:
            text = channel.call(files.read_file, (Path(helper.STATE, "environ"),), {}).decode(errors="replace")
            self._helper_variables = dict(item.partition("=")[::2] for item in text.split("\0") if item)
        variables = {**self._helper_variables, **description.variables}
        password = variables.get("ETCD_ROOT_PASSWORD", "")
        if path := variables.get("ETCD_ROOT_PASSWORD_FILE"):
            with contextlib.suppress(OSError):
                password = channel.call(files.read_head, (Path(path), 4096), {}).decode(errors="replace").rstrip("\n")
        if password and self.credentials is None:
            self.credentials = Credentials(user="root", password=password)

    def _locate(self, channel: Channel, description: Description) -> None:
        if description.address not in ("", self._address):
            channel.call(helper.resolve_to, (description.names, description.address), {})
            self._address = description.address
        if description.has_layer:
            channel.call(helper.record_running, (description.running,), {})

    def describe(self, *, fresh: bool = False) -> Description:
        """Return the member's state. In the helper, its names now lead to where it runs, with no wait for DNS."""
        barrier.settle()  # this may replace the helper
        channel = self._connect()
        description = self.workload.describe(fresh=fresh)
        if description.elsewhere and not self.workload.stands_in:  # a volume may attach to only one node
            with self._lock:
                super().close()
            channel = self._connect()
            description = self.workload.describe()
        self._locate(channel, description)
        return description

    def refresh_processes(self) -> None:
        """Tell the helper whether etcd still runs. A layer shows no locks, and a running container may be in a script."""
        if self.describe().has_layer:
            self.call(helper.record_running, self.workload.may_have_etcd_process())

    def variables(self) -> dict[str, str]:
        """Return the environment of the member's container, sorted, because kubelet orders it anew for each pod."""
        description = self.describe()
        return dict(sorted({**self._helper_variables, **description.variables}.items()))

    def provide_storage(self) -> None:
        """Create any volume that the member lacks, and replace a helper that has an empty directory instead."""
        self._connect()
        if self.workload.provide_storage():
            self.release()
            self._connect()

    def release(self) -> None:
        """Remove the helper until the connection is used again. The helper of a fenced member stays."""
        barrier.settle()  # before the lock, because the held-back calls need it
        with self._lock:
            super().close()
            self.workload.close()

    def take_over(self) -> None:
        """See :meth:`Workload.take_over`. The helper then stays, even without a session."""
        self._connect()
        self.workload.take_over()
        self.call(files.write_durably, Path(helper.KEEP), b"")  # only now would a later command find this helper
        self._address = ""  # the engine may have rewritten /etc/hosts
        self.describe()

    def hand_back(self, *, start: bool, replicas: int) -> None:
        """See :meth:`Workload.hand_back`."""
        self.call(files.remove_created, Path(helper.KEEP))
        self.workload.hand_back(start=start, replicas=replicas)
        self._address = ""
        self.describe()

    def start_session(self, script: str, args: Sequence[str]) -> client.Session:
        """Start a script in the helper. The helper looks for the variable to see whether it is in use."""
        return self.workload.session(f"export {client.TAG}=\n{script}", args)

    def close(self) -> None:
        """Stop the agent, and remove the helper unless it stands in for a fenced member or is kept for reuse."""
        has_helper = self._has_kept_helper or self._channel is not None
        super().close()
        used = reuse.Helper(self.workload, self._ssh)
        if self._pool and has_helper and self.address not in self._pool.idle:
            self._pool.idle[self.address] = used
        else:
            used.close()
