"""Run Docker or Podman, and find the etcd servers among their containers."""

import json
import os
import re
from collections.abc import Callable, Sequence
from typing import Any

from requorum.base.errors import Unreachable, UsageError
from requorum.hosts.remote import RemoteConnection
from requorum.hosts.system import commands
from requorum.hosts.workloads.base import runs_etcd, text_files_in

ENGINES = ("docker", "podman")
MEMBER = "io.requorum.member"
"""The label that names a helper's member."""
COMPOSE_DIRECTORY = "com.docker.compose.project.working_dir"
_COMPOSE_FILES = "com.docker.compose.project.config_files"
_SECONDS = 60.0
_BITNAMI = "/opt/bitnami/"
_FILES, _MAX_FILES = "requorum.files", 4
_SERVER_LINE = re.compile(r"""(?m)(?:^|exec|;|&&)\s*"?(?:[\w./-]*/)?etcd"?(?: +[-\\$"&]|$)""")
Inspected = dict[str, Any]


class Engine:
    """Docker or Podman, on this machine as the operator, or as root on the ``host``."""

    def __init__(self, program: str, host: RemoteConnection | None) -> None:
        self.program, self.host = program, host

    def execute(self, argv: Sequence[str], seconds: float = _SECONDS) -> str:
        """Run a program beside the engine, and return its output. Raises Unreachable."""
        try:
            if self.host:
                return self.host.call(commands.run, argv, seconds=seconds).out
            return commands.run(argv, seconds=seconds, env=os.environ, tied=False).out
        except commands.ProgramError as err:
            hint = f"check the engine with `{self.program} ps`" + (f" on {self.host.name}" if self.host else "")
            lines = [line for line in err.detail.splitlines() if not line.startswith(("See '", "Run '", 'time="'))]
            reason = commands.last_line("\n".join(lines)).removeprefix(f"{self.program}: ") or err.outcome
            raise Unreachable(f"{self.program}: {reason}", hint=hint) from err

    def run(self, *args: str, seconds: float = _SECONDS) -> str:
        """Run the engine's client, and return its output."""
        return self.execute([self.program, *args], seconds)

    def script(self, text: str, *args: str) -> str:
        """Run a shell script beside the engine. Its first argument is the engine's client."""
        return self.execute(["sh", "-c", text, "sh", self.program, *args])

    def read_file(self, container: str, path: str) -> str:
        """Return the first 256 KiB of a container's file, or an empty string. The container need not run."""
        copy = '{ "$1" cp -L "$2" - || "$1" cp "$2" -; } 2>/dev/null'  # Podman has no -L, and follows links anyway
        return self.script(f"{copy} | tar -xOf - 2>/dev/null | head -c 262144", f"{container}:{path}")

    def inspect(self, *filters: str) -> list[Inspected]:
        """Return the containers, running or not, that match ``filters``."""
        ids = self.run("ps", "-aq", *(f"--filter={item}" for item in filters)).split()
        # A helper of another command may be removed in between.
        text = self.script('"$@" 2>/dev/null; :', "inspect", *ids) if ids else "[]"
        try:
            return list(json.loads(text))
        except ValueError as err:
            raise Unreachable(f"`{self.program} inspect` printed invalid JSON") from err


def name_of(container: Inspected) -> str:
    """Return a container's name."""
    return str(container["Name"]).lstrip("/")


def labels_of(container: Inspected) -> dict[str, str]:
    """Return a container's labels."""
    return container["Config"].get("Labels") or {}


def command_of(container: Inspected) -> tuple[str, ...]:
    """Return a container's entry point and arguments."""
    return container["Path"], *container["Args"]


def variables_of(container: Inspected) -> dict[str, str]:
    """Return a container's environment, with that of its image."""
    return {name: value for name, _, value in (item.partition("=") for item in container["Config"].get("Env") or ())}


def is_etcd(container: Inspected) -> bool:
    """Return whether a container runs an etcd server. A script counts only after :func:`with_files`."""
    config = container["Config"]
    is_helper = MEMBER in labels_of(container)
    in_script = any(map(_SERVER_LINE.search, container.get(_FILES, {}).values()))
    return not is_helper and (
        in_script or runs_etcd(command_of(container), config["Image"], [*variables_of(container)])
    )


def require_etcd(container: Inspected) -> None:
    """Raise UsageError unless a container runs an etcd server."""
    if not is_etcd(container):
        raise UsageError(
            f"the container {name_of(container)} does not run etcd; its image is {container['Config']['Image']}"
        )


def project_of(container: Inspected) -> str:
    """Return the name of a container's Compose project, or an empty string."""
    return str(labels_of(container).get("com.docker.compose.project", ""))


def is_from_compose_file(container: Inspected, path: str) -> bool:
    """Return whether Compose created a container from the file ``path``, or in that directory.

    The containers of ``compose run`` do not count.
    """
    labels = labels_of(container)
    directory = labels.get(COMPOSE_DIRECTORY, "")
    files = [os.path.join(directory, name) for name in labels.get(_COMPOSE_FILES, "").split(",") if name]
    is_service = labels.get("com.docker.compose.oneoff") != "True"
    return is_service and path in {os.path.normpath(name) for name in (directory, *files)}


def list_all(host: RemoteConnection | None, program: str = "") -> list[tuple[str, Inspected]]:
    """Return the containers of each engine that responds. Raises Unreachable if none does."""
    found, failures = [], []
    for name in [program] if program else ENGINES:
        try:
            found += [(name, container) for container in Engine(name, host).inspect()]
        except Unreachable as err:
            failures.append(err)
    if len(failures) == (1 if program else len(ENGINES)):
        raise Unreachable("; ".join(dict.fromkeys(err.message for err in failures)), hint=failures[0].advice)
    return found


def not_found(name: str, containers: Sequence[Inspected]) -> UsageError:
    """Return the error for a container that does not exist."""
    known = ", ".join(name_of(container) for container in containers if is_etcd(container))
    create = "if it was removed, create it again without starting it, for example with `docker compose create`"
    return UsageError(f"no container is named {name}", hint=f"etcd runs in {known}; {create}" if known else create)


def with_files(container: Inspected, read: Callable[[str], str]) -> Inspected:
    """Add the text of a container's start script and config file, for :func:`setting_of`."""
    mounted = (mount["Destination"] for mount in container["Mounts"] if mount["Destination"].startswith(_BITNAMI))
    paths = [*text_files_in([*command_of(container), *mounted]), setting_of(container, "config-file")]
    own = [path for path in dict.fromkeys(paths) if path.startswith("/") and not path.startswith(f"{_BITNAMI}scripts/")]
    return container | {_FILES: {path: re.sub(r"(?m)^\s*#.*", "", read(path)) for path in own[:_MAX_FILES]}}


def setting_of(container: Inspected, name: str) -> str:
    """Return the first text that sets a flag, a variable or a key of a config file, or an empty string.

    This is a guess for what must be decided before a helper exists. The helper then follows the start command.
    """
    variables = variables_of(container)
    texts = [*container.get(_FILES, {}).values(), *command_of(container), *map("=".join, variables.items())]
    spelled = rf"""(?:-{name}[= ]+|ETCD_{name.upper().replace("-", "_")}=|(?<![\w-]){name}"?: *)"""
    if not (match := re.search(rf"""{spelled}["']?([^\s"']+)""", " ".join(texts))):
        return ""
    return re.sub(r"\$(?:(\w+)|\{(\w+)\})", lambda it: variables.get(it[1] or it[2], it[0]), match[1])


def group_by_cluster(containers: Sequence[Inspected]) -> list[list[str]]:
    """Return the containers' names, in one list for each cluster. If any container hides its peers, all are in one.

    Members belong together if their ``initial-cluster`` lists share an entry, because a later member has a longer list.
    """
    groups: list[tuple[set[str], list[str]]] = []
    for container in containers:
        entries = {*filter(None, setting_of(container, "initial-cluster").split(","))}
        if any("$" in entry or "=" not in entry for entry in entries) or not (entries or _is_alone(container)):
            return [[name_of(it) for it in containers]]
        entries = entries if len(entries) > 1 else {entry for entry in entries if not _is_anyones(entry)}
        related = [group for group in groups if group[0] & entries]
        groups = [group for group in groups if group not in related]
        names = [name for _, names in related for name in names]
        groups.append((entries.union(*(known for known, _ in related)), [*names, name_of(container)]))
    return [names for _, names in groups]


def _is_alone(container: Inspected) -> bool:
    """Return whether a container without ``initial-cluster`` shows no other way to learn of peers.

    Splitting one cluster is the safer mistake: a run refuses while a voter is missing from its selection.
    """
    files = container.get(_FILES, {})
    text = " ".join([*command_of(container), *files.values()])
    config_file = setting_of(container, "config-file")
    if not all(files.values()) or (config_file and config_file not in files):
        return False
    has_discovery = any(setting_of(container, name) for name in ("discovery", "discovery-srv", "discovery-endpoints"))
    return not has_discovery and "member add" not in text


def _is_anyones(entry: str) -> bool:
    return bool(re.search(r"://(?:localhost|127\.0\.0\.1|0\.0\.0\.0):", entry))
