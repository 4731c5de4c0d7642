"""What pods and containers have in common.

A *helper* mounts the member's volumes, and runs as the member's user. While the member is fenced, its helper also has
its network name, and outlives the command. It is then called the recovery pod or container.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from requorum.base.messages.hint import Hint
from requorum.hosts.ssh.client import Session
from requorum.hosts.system import helper
from requorum.hosts.system.ending import Ending

BINARY_DIRECTORIES = ("/opt/bitnami/etcd/bin", "/usr/local/bin")
BITNAMI_SETTINGS = "/opt/bitnami/scripts/etcd-env.sh"
_ETCD_COMMAND = re.compile(r"""(?:^|[\s;/"'])etcd["']?(?:\s(?!\s*(?:gateway|grpc-proxy))|$)""")
_AS_VALUE = re.compile(r"\s--?[\w.-]*(?:backend|store|storage|registry|driver|host)\s+etcd\b")
"""How a client selects etcd, as in ``--store-backend etcd``."""
_ETCD_IMAGE = re.compile(r"(?:.*/)?etcd(?:-(?:amd64|arm64))?(?:[:@].*)?")
_TEXT_FILE = re.compile(r"(?<![\w.}/-])/[\w./-]+\.(?:sh|bash|env|conf|json|ya?ml)(?![\w./-])", re.ASCII)
_SERVER_VARIABLES = {"ETCD_DATA_DIR", "ETCD_ADVERTISE_CLIENT_URLS", "ETCD_LISTEN_CLIENT_URLS"}
_CALLED_FILE = re.compile(
    r"""(?:(?<!\\\n)^|[;&|`]|(?<!\()\(|(?<![\w.-])(?:if|then|else|do|exec|source|env|nohup|setsid|timeout\ \w+|\w+=[\w.-]*|
    \.|(?:ba|da|a)?sh|python3?|perl)(?:\ +-\w+)*\ )
    [ \t"']*(?=([\w.${}-]*/[\w./${}-]+|[\w.-]+\.sh\b))""",
    re.MULTILINE | re.VERBOSE | re.ASCII,
)
_STANDARD_PROGRAMS = frozenset(
    ("sh", "bash", "dash", "ash", "env", "sleep", "kill", "pkill", "killall", "etcdctl", "curl", "wget", "rm", "sync")
) | {
    "true",
    "echo",
    "cat",
    "cut",
    "grep",
    "awk",
    "sed",
    "seq",
    "touch",
    "date",
    "hostname",
    "tee",
    "head",
    "tail",
    "tr",
    "test",
}


def files_run_by(command: Sequence[str] = (), script: str = "") -> list[str]:
    """Return the programs and scripts that a command or a shell script runs or sources, except standard ones.

    In a script, only paths and names that end in ``.sh`` are found, because another word may be a function.
    """
    code = re.sub(r"\bs\|[^|\n]*\|[^|\n]*\|", "", f"{' '.join(command)}\n{script}")  # sed's bars are no pipes
    called = [*command[:1], *_CALLED_FILE.findall(code)]
    return [path for path in dict.fromkeys(called) if path.rpartition("/")[2] not in _STANDARD_PROGRAMS]


def text_files_in(words: Iterable[str]) -> list[str]:
    """Return the absolute paths among some commands and values that look like scripts or config files."""
    return [*dict.fromkeys(_TEXT_FILE.findall(" ".join(words)))]


def runs_etcd(command: Sequence[str], image: str, variables: Sequence[str]) -> bool:
    """Return whether a container's command, image or variable names are those of an etcd server."""
    if _ETCD_COMMAND.search(_AS_VALUE.sub("", " ".join(command))):
        return True
    if "ETCD_USE_EMBED" in variables:  # Milvus, with etcd inside its own process
        return False
    is_default = not command or command[0].startswith("-") or "/etcd/" in command[0]
    return bool(_SERVER_VARIABLES.intersection(variables)) or (is_default and bool(_ETCD_IMAGE.fullmatch(image)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Reference:
    """A pod's use of a Secret or ConfigMap: at a ``mount``, for one ``variable``, or for all with a ``prefix``."""

    kind: str
    name: str
    mount: str = ""
    variable: str = ""
    prefix: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Description:
    """A member's pod or container.

    - ``command``: its command line, as far as it is known. ``expands`` means that ``$(NAME)`` refers to a variable.
    - ``variables``, ``folder``: its environment and working directory. With ``expands``, the helper has both, and
      ``variables`` only holds the literal values that have precedence.
    - ``volumes``: whether the files below each mount point outlive the container.
    - ``storage``: what is mounted at each mount point, for messages.
    - ``missing_claims``: the claim at each mount point that does not exist, or has no volume.
    - ``has_layer``: whether the helper has the container's own files, below :data:`helper.LAYER`.
    - ``found``: where each other data dir that the helper can read comes from.
    - ``unsearched``: why each other place that may have the member's data could not be read.
    - ``user``: ``UID:GID[:GID…]`` if the helper's sessions have root's rights, and the member has not.
    - ``references``: the Secrets and ConfigMaps that the pod requires. The helper starts without them.
    - ``published``: the host's address and port for each of the container's, if the helper uses the host's network.
    - ``names``: the host names of this member alone. ``fixed_addresses`` are its static IP addresses.
    - ``address``: where those names should lead from the helper. Empty if both share a network namespace.
    - ``helper_address``: the helper's own address. It is the same as ``address`` once the member is fenced.
    - ``wanted``: whether it is meant to run. ``replicas`` is the StatefulSet's count.
    - ``problem``: why it is not running.
    - ``exists``: whether the member's own pod exists, or its container is up.
    - ``left_out``: whether a placeholder holds its name, because a run has gone on without it.
    - ``elsewhere``: whether that pod is on another node than the helper, whose mount may keep it from starting.
    """

    label: str
    command: tuple[str, ...]
    expands: bool = False
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    folder: str = "/"
    volumes: Mapping[str, bool]
    storage: Mapping[str, str] = field(default_factory=dict)
    missing_claims: Mapping[str, str] = field(default_factory=dict)
    has_layer: bool = False
    found: Mapping[str, str] = field(default_factory=dict)
    unsearched: Mapping[str, str] = field(default_factory=dict)
    user: str = ""
    references: tuple[Reference, ...] = ()
    published: Mapping[int, tuple[str, int]] = field(default_factory=dict)
    names: tuple[str, ...]
    fixed_addresses: tuple[str, ...] = ()
    address: str
    helper_address: str = ""
    wanted: bool
    replicas: int = 0
    running: bool
    problem: str = ""
    exists: bool
    left_out: bool = False
    elsewhere: bool = False
    stop_hook: tuple[str, ...] = ()
    deletes_claims: bool = False

    def mount_of(self, path: str) -> str | None:
        """Return the mount point that a path of the member is below."""
        return max((mount for mount in self.volumes if f"{path}/".startswith(f"{mount}/")), key=len, default=None)

    def in_helper(self, path: str) -> str:
        """Return the path at which the helper sees a file that the member has written."""
        return helper.LAYER + path if self.has_layer and self.mount_of(path) is None else path


@dataclass(frozen=True, slots=True)
class Obstacle:
    """A reason not to take a workload over, and what removes it. Some only keep the member from starting again."""

    text: str
    remedy: str | Hint
    blocks_fence: bool = True
    is_controller: bool = False


class Workload(Protocol):
    """A member's pod or container, and its helper. Every method can be repeated, and raises RequorumError."""

    def describe(self, *, fresh: bool = False) -> Description:
        """Return the member's state. Without ``fresh``, it may be a few seconds old."""

    @property
    def stands_in(self) -> bool:
        """Whether the helper is the recovery pod or container."""

    def start_helper(self) -> None:
        """Find the recovery pod or container, or else start a helper."""

    def provide_storage(self) -> bool:
        """Create any volume that the member lacks. Return whether the helper must be started again to mount it."""

    def read_file(self, path: str) -> str:
        """Return the text of a file of the member that is on no volume, or an empty string if it cannot be read."""

    def exists(self, reference: Reference) -> bool | None:
        """Return whether a Secret or ConfigMap exists, or None if the operator may not ask."""

    def may_have_etcd_process(self) -> bool:
        """Return False if the member's own pod or container is known to have no etcd process right now."""

    def session(self, script: str, args: Sequence[str]) -> Session:
        """Start a script in the helper."""

    def obstacles(self) -> list[Obstacle]:
        """Return what would make a takeover fail, or undo it."""

    def take_over(self) -> None:
        """Stop the member, keep its supervisor from starting it, and give its network name to the helper."""

    def hand_back(self, *, start: bool, replicas: int) -> None:
        """Undo :meth:`take_over`. Without ``start``, the member stays stopped, with the earlier count of ``replicas``."""

    def logs(self, lines: int) -> str:
        """Return the end of the member's output."""

    def read_ending(self, now: float) -> Ending:
        """Return how the member's etcd last ended. ``now`` is the clock of its host."""

    def close(self) -> None:
        """Remove the helper, unless it has the member's network name."""
