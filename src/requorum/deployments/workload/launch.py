"""Work out how a pod or container starts etcd."""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.messages.phrases import join_names
from requorum.base.shell.expansion import UNKNOWN, State
from requorum.base.shell.words import Opaque
from requorum.deployments import command, flagnames, hostfile, podvariables, settings
from requorum.deployments.workload import bitnami
from requorum.deployments.wrappers import programs, tracing
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, helper
from requorum.hosts.workloads.base import Description
from requorum.hosts.workloads.connection import HelperConnection

FIRST_START_ONLY = ("initial-cluster", "initial-cluster-state", "initial-cluster-token")
LISTENERS = ("listen-client-urls", "listen-client-http-urls", "listen-peer-urls", "listen-metrics-urls")
COPY_HINT = (
    "do not remove or recreate the pod or container, because data that is on no volume would go with it; copy the data "
    "dirs to this machine, and run `requorum survey DIR…`"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Launch:
    """etcd's command line and variables. With a ``config_file``, etcd ignores both.

    The directories in ``values`` are paths of the helper. ``data_dir`` is the member's own path.
    """

    description: Description
    argv: tuple[str, ...]
    variables: Mapping[str, str] = field(repr=False)
    scripted: bool
    config_file: str
    raw_config: bytes = field(repr=False)
    values: Mapping[str, Any] = field(repr=False)
    data_dir: str

    @property
    def out_of_reach(self) -> str:
        """The first of etcd's directories that the helper does not see, or an empty string."""
        description = self.description
        directories = filter(None, (self.values["data-dir"], self.values.get("wal-dir")))
        on_volumes = (path for path in directories if not (description.has_layer and path.startswith(helper.LAYER)))
        return next((path for path in on_volumes if not description.volumes.get(description.mount_of(path) or "")), "")

    @property
    def storage(self) -> str:
        """What holds the data dir, for messages."""
        mount = self.description.mount_of(self.data_dir)
        return "the container's own layer" if mount is None else self.description.storage.get(mount, "")


class Start(NamedTuple):
    """How a command starts etcd. Text that a script computes is :data:`UNKNOWN`.

    ``keeps_state`` means that a script keeps files such as ``member_id``, and acts on them at the next start.
    """

    argv: list[str]
    variables: dict[str, str]
    folder: str
    keeps_state: bool = False


def read(host: HelperConnection) -> Launch:
    """Return how the member starts. Raises RequorumError if that is unclear."""
    try:
        return _read(host)
    except Unreachable:
        raise
    except RequorumError as err:
        if not (missing := [name for name, is_certain in find_missing(host).items() if is_certain]):
            raise
        raise RequorumError(err.message, hint=f"create the missing {join_names(missing)} again") from err


def find_missing(host: HelperConnection) -> dict[str, bool]:
    """Return the Secrets and ConfigMaps that the member's pod lacks, and for each whether that is certain."""
    variables, missing = host.variables(), {}
    for reference in host.describe().references:
        label = f"{reference.kind} {reference.name}"
        if reference.variable:
            if reference.variable not in variables:
                missing[label] = True
            continue
        if reference.mount:
            has_supplied = host.call(helper.has_content, reference.mount)
        else:
            has_supplied = any(name.startswith(reference.prefix) for name in variables)
        if not has_supplied and not (exists := host.workload.exists(reference)):  # charts also create empty ones
            missing.setdefault(label, exists is False)
    return missing


def _read(host: HelperConnection) -> Launch:
    description, variables = host.describe(), host.variables()
    words, label, folder = list(description.command), description.label, description.folder
    if description.expands:
        words = [podvariables.Variables(path=label, values=variables).expand(word, label) for word in words]
        folder = host.call(files.read_file, Path(helper.STATE, "cwd")).decode(errors="replace").strip()
    system = MemberSystem(
        lambda path: read_text(host, description, path),
        variables.get("HOSTNAME", ""),
        same_as_etcd=bitnami.SCRIPTS,
        full_name=lambda: (
            description.names[-1] + host.call(helper.cluster_domain)
            if description.expands and description.address
            else ""
        ),
    )
    start = _follow(host, system, words, variables, folder)
    argv, variables, folder = start.argv, start.variables, start.folder
    argv, variables = _without_computed(argv, variables, description)
    values: dict[str, Any] = settings.from_variables(variables) | settings.from_flags(argv)
    raw = b""
    if config_file := values.get("config-file", ""):
        config_file = os.path.join(folder, config_file)
        if not (raw := hostfile.encode(read_text(host, description, config_file))):
            text = f"{label}: cannot read {config_file}, which must be on a ConfigMap or a lasting volume"
            raise RequorumError(text, hint=COPY_HINT)
        values = settings.from_yaml(raw, config_file)
    values = settings.resolve_directories(values, folder, label)
    own = {name: os.path.normpath(values[name]) for name in ("data-dir", "wal-dir") if values.get(name)}
    return Launch(
        description=description,
        argv=tuple(argv),
        variables=variables,
        scripted=start.keeps_state,
        config_file=config_file,
        raw_config=raw,
        values=values | {name: description.in_helper(path) for name, path in own.items()},
        data_dir=own["data-dir"],
    )


def _follow(
    host: HelperConnection, system: "MemberSystem", words: Sequence[str], variables: Mapping[str, str], folder: str
) -> Start:
    """Follow the member's command to etcd. Bitnami's scripts are not read, because what they do is known."""
    description = host.describe()
    by_bitnami = bitnami.is_started_by_script(words, variables, [*description.volumes])
    start = Start(["etcd"], {**variables}, folder)
    if not by_bitnami:
        start = etcd_command(host, system, words, variables, folder, description.label)
    elif words[1:] and words[0] == bitnami.ENTRY_POINT:  # it sets the defaults, and runs the container's command
        defaults = bitnami.with_script_variables(host, variables)
        defaults = {name: it for name, it in defaults.items() if name != "ETCD_CONFIG_FILE" or name in variables}
        start = etcd_command(host, system, words[1:], defaults, folder, description.label)
        by_bitnami = False
        flags = settings.from_flags(start.argv)  # etcd rejects a flag that a variable also sets
        start = start._replace(
            variables={n: it for n, it in start.variables.items() if settings.flag_name(n) not in flags}
        )
    if by_bitnami or start.argv[0] == bitnami.ENTRY_POINT:
        return Start(["etcd"], bitnami.with_script_variables(host, start.variables), start.folder, keeps_state=True)
    return start


def read_text(host: HelperConnection, description: Description, path: str) -> str:
    """Return one of the member's files, or an empty string. Outside the mounts, the helper has files of its own."""
    if description.mount_of(path) is None:
        return host.workload.read_file(path)
    try:
        return hostfile.decode(hostfile.read(host, path))
    except OSError:
        return ""


@dataclass(frozen=True, slots=True)
class MemberSystem:
    """A pod's or container's files and programs, for :class:`~requorum.deployments.wrappers.tracing.Tracer`.

    ``read`` returns a file's text, or an empty string. ``search`` has the directories in which a script may be.
    ``same_as_etcd`` are scripts that count as starts of etcd, under the name of the first.
    """

    read: Callable[[str], str]
    hostname: str
    search: Sequence[str] = ("/usr/local/bin", "/usr/bin")
    full_name: Callable[[], str] = str
    same_as_etcd: Sequence[str] = ()

    def read_text(self, _: Connection, path: str) -> str:
        if path.startswith("/") and (text := self.read(path)):
            return text
        raise Opaque("the script reads a file that is empty, missing or computed")

    def locate(self, _: Connection, program: str, state: State) -> str:
        if program in self.same_as_etcd:
            return self.same_as_etcd[0]
        if "/" in program or UNKNOWN in program:
            return programs.absolute(program, state)
        paths = [] if command.is_etcd_name(program) else [os.path.join(it, program) for it in self.search]
        return next(filter(self.read, paths), program)

    def is_etcd(self, _: Connection, path: str) -> bool:
        return command.is_etcd_name(path) or path in self.same_as_etcd

    def is_script(self, _: Connection, path: str) -> bool:
        return path.startswith("/") and self.read(path).startswith("#!")

    def predict_output(self, _: Connection, words: Sequence[str], __: State) -> str:
        match words:
            case ["hostname"] | ["hostname", "-s"] | ["uname", "-n"] | ["cat", "/etc/hostname"]:
                return self.hostname or UNKNOWN
            case ["hostname", "-f" | "--fqdn"]:
                return self.full_name() or UNKNOWN
        return UNKNOWN

    def predict_test(self, host: Connection, words: Sequence[str]) -> bool | None:
        if {"-e", "-f", "-r", "-s"}.isdisjoint(words):
            return programs.predict_test(host, words)
        # A failed read does not show that a file is absent, and a run moves the member's files.
        is_stable = (
            len(words) == 2 and words[1].startswith("/") and not any(it in words[1] for it in (UNKNOWN, "member"))
        )
        return True if is_stable and self.read(words[1]) else None


def etcd_command(
    host: Connection, system: MemberSystem, words: Sequence[str], variables: Mapping[str, str], folder: str, label: str
) -> Start:
    """Return how the command ``words`` starts etcd. Raises RequorumError if only running it would tell."""
    if not words or words[0].startswith("-"):  # the image's entry point is etcd
        return Start(["etcd", *words], {**variables}, folder)
    tracer = tracing.Tracer(host, system)
    try:
        found = tracer.trace(words, variables, folder, label)
        if UNKNOWN in found.directory:
            raise Opaque("the script computes etcd's working directory")
        if found.argv[0] not in system.same_as_etcd:
            command.refuse_proxy(found.argv, label)
    except Opaque as err:
        raise RequorumError(f"{label}: cannot tell how it starts etcd: {err}", hint=COPY_HINT) from err
    # A branch for joining overwrites these. The container's own values still list the peers.
    first = {
        name: variables[name]
        for name in map(settings.variable_name, FIRST_START_ONLY)
        if name in variables and UNKNOWN in found.variables.get(name, "")
    }
    keeps_state = any("/member_id" in text for text in (*words, *tracer.scripts.values()))
    return Start([*found.argv], {**found.variables, **first}, found.directory, keeps_state)


def _without_computed(
    argv: Sequence[str], variables: Mapping[str, str], description: Description
) -> tuple[list[str], dict[str, str]]:
    """Replace or drop the computed settings that the helper can do without. Raises RequorumError for any other.

    Scripts commonly look up the container's own address, which differs in the helper anyway.
    """
    computed = {}
    for name, value in (settings.from_variables(variables) | settings.from_flags(argv)).items():
        if UNKNOWN not in value:
            continue
        if name in (*LISTENERS, "advertise-client-urls"):
            address = "0.0.0.0" if name in LISTENERS else description.names[0]  # noqa: S104
            value = value.replace(f"://{UNKNOWN}:", f"://{address}:")
        if UNKNOWN in value and name in flagnames.KNOWN and name not in FIRST_START_ONLY:
            text = f"{description.label}: only running its script would tell the value of {name}"
            raise RequorumError(text, hint=COPY_HINT)
        computed[name] = value
    variables = {
        name: computed.get(settings.flag_name(name), value) if UNKNOWN in value else value
        for name, value in variables.items()
    }
    return (
        [word for word in settings.with_flags(argv, computed) if UNKNOWN not in word],
        {name: value for name, value in variables.items() if UNKNOWN not in value},
    )
