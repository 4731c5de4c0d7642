"""Read and edit the manifest of etcd's static pod.

Paths in the manifest are container paths, so they are translated to host paths through the pod's volumes. Edits
preserve comments, order and quoting where possible.

Keys are case-sensitive. Arguments and ``env`` values must be strings.
"""

import copy
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from requorum.base.errors import RequorumError
from requorum.base.shell.expansion import UNKNOWN
from requorum.base.shell.words import SHELLS
from requorum.deployments import command, hazards, hostfile, podvariables, settings
from requorum.deployments.goyaml import document, editing, kubeobject
from requorum.deployments.hazards import SettingValue
from requorum.deployments.podvariables import Node
from requorum.deployments.wrappers import inline, rewriting
from requorum.deployments.wrappers.tracing import Start

PATH_SETTINGS = (
    *("data-dir", "wal-dir", "trusted-ca-file", "cert-file", "key-file"),
    *("peer-trusted-ca-file", "peer-cert-file", "peer-key-file", "config-file"),
)
"""The etcd settings whose values are paths inside the container."""
_TRIAL_CHANGES = dict.fromkeys(settings.EDITED, "a value's trial")
"""Changes that show whether a run could edit a script. The value needs quotes, and differs from any real one."""
_STRINGS = {kubeobject.ANY_KEY: str}
_SECURITY = {"runAsUser": int, "runAsGroup": int, "runAsNonRoot": bool}
_PROBE = dict.fromkeys(("failureThreshold", "initialDelaySeconds", "periodSeconds", "timeoutSeconds"), int)
_CONTAINER = {
    **dict.fromkeys(("name", "image", "workingDir"), str),
    **dict.fromkeys(("livenessProbe", "readinessProbe", "startupProbe"), _PROBE),
    "command": [str],
    "args": [str],
    "env": [{"name": str, "value": str, "valueFrom": {"fieldRef": {"fieldPath": str}}}],
    "ports": [{"containerPort": int, "hostPort": int}],
    "volumeMounts": [{"name": str, "mountPath": str, "subPath": str, "readOnly": bool}],
    "securityContext": _SECURITY,
}
_POD = {
    "metadata": {"name": str, "namespace": str, "labels": _STRINGS, "annotations": _STRINGS},
    "spec": {
        "containers": [_CONTAINER],
        "hostNetwork": bool,
        "priority": int,
        "securityContext": _SECURITY,
        "volumes": [{"name": str, "hostPath": {"path": str, "type": str}}],
    },
}
"""The types of the pod fields that requorum reads, and of other commonly edited fields."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdPod:
    """A static pod that runs etcd.

    - ``container``: the name of the etcd container
    - ``settings``: values by flag name, with paths translated to host paths
    - ``user``: the numeric user ID; 0 if the manifest does not set one
    - ``entries``: the settings with their locations in the manifest
    - ``spec``: the etcd container's part of the manifest
    - ``mounts``: the host paths that are mounted in that container
    """

    name: str
    namespace: str
    container: str
    image: str
    settings: Mapping[str, str]
    user: int = 0
    entries: tuple[SettingValue, ...] = ()
    spec: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)
    mounts: tuple[str, ...] = field(default=(), compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Pod:
    """A static pod of any kind, with the command line and image of each container."""

    name: str
    namespace: str
    commands: tuple[tuple[str, ...], ...]
    images: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class PodSummary:
    """The name and hostPath directories of a pod that appears to start etcd."""

    name: str
    host_paths: tuple[str, ...]


def detect_etcd(raw: bytes, path: str) -> PodSummary | None:
    """Return a summary of the pod if the manifest appears to start etcd, otherwise None.

    Unlike :func:`read`, this also recognizes unsupported ways of starting etcd. Raises OverLimit if the file is too
    large or too deeply nested.
    """
    try:
        data = _load(raw, path)
        if kubeobject.type_field(data, "kind") != "Pod":
            return None
        pod = _require_mapping(data.get("spec"), path, "spec")
        if _etcd_container(pod, path) is None:
            return None
        metadata = _require_mapping(data.get("metadata") or {}, path, "metadata")
        return PodSummary(name=str(metadata.get("name") or ""), host_paths=tuple(_host_paths(pod, path).values()))
    except hostfile.OverLimit:
        raise
    except RequorumError:
        return None


def read_pod(raw: bytes, path: str) -> Pod | None:
    """Parse a pod manifest. Return None for other kinds of object, and raise RequorumError if the file is invalid."""
    data = _load(raw, path)
    if kubeobject.type_field(data, "kind") != "Pod":
        return None
    metadata = _require_mapping(data.get("metadata") or {}, path, "metadata")
    containers = _mapping_list(_require_mapping(data.get("spec"), path, "spec"), "containers", path)
    return Pod(
        name=str(metadata.get("name") or ""),
        namespace=str(metadata.get("namespace") or "default"),
        commands=tuple(tuple(_argv(container, path)) for container in containers),
        images=tuple(str(container["image"]) for container in containers if container.get("image")),
    )


def mounts_of(raw: bytes, path: str, argv: Sequence[str]) -> dict[str, str]:
    """Return the host path of each mount of the container that runs ``argv``, keyed by container path."""
    pod = _require_mapping(_load(raw, path).get("spec"), path, "spec")
    container = next(item for item in _mapping_list(pod, "containers", path) if _argv(item, path) == list(argv))
    return _host_mounts(pod, container, path)


def read(raw: bytes, path: str, node: Node | None = None) -> EtcdPod | None:
    """Parse etcd's pod manifest. Return None if the manifest does not run etcd.

    ``node`` supplies values for the downward API. Raises RequorumError if the manifest is invalid or unsupported, if a
    run could not edit it, or if one of etcd's paths is not on a hostPath volume.
    """
    data = _load(raw, path)
    if kubeobject.type_field(data, "kind") != "Pod":
        return None
    pod = _require_mapping(data.get("spec"), path, "spec")
    container = _etcd_container(pod, path)
    if container is None:
        return None
    parsed = document.load(raw, path, detect_json=True)
    kubeobject.check(parsed, "v1", "Pod", _POD)
    metadata = data.get("metadata") or {}
    read_start = partial(_read_start, metadata=metadata, node=node or Node(), path=path)
    start = read_start(container).start
    environment = start.variables
    locations = _Locations(parsed, pod["containers"].index(container), start)
    if stray := settings.stray_argument(start.argv):
        raise RequorumError(
            f"{path}: etcd rejects the argument {stray!r}, which is neither a flag nor a flag's value",
            hint="boolean flags do not take a separate value; write `--flag` or `--flag=true`",
        )
    flags = settings.parse_flags(start.argv)
    entries = [
        *(
            hazards.from_variable(name, value, locations.locate_variable(name))
            for name, value in environment.items()
            if settings.flag_name(name)
        ),
        *(hazards.from_flag(flag, locations.locate_flag(flag)) for flag in flags),
    ]
    values = {**settings.from_variables(environment), **settings.from_flags(start.argv)}
    if not values.get("config-file"):
        values = settings.resolve_directories(values, "" if UNKNOWN in start.directory else start.directory, path)
    # A run edits the manifest only after it has swapped the data, which is too late to refuse.
    _change_settings(copy.deepcopy(container), _TRIAL_CHANGES, read_start, path)
    mounts = _host_mounts(pod, container, path)
    return EtcdPod(
        name=str(metadata.get("name") or ""),
        namespace=str(metadata.get("namespace") or "default"),
        container=str(container.get("name") or ""),
        image=str(container.get("image") or ""),
        settings={
            name: _host_path(value, mounts, path) if name in PATH_SETTINGS and value else value
            for name, value in values.items()
        },
        user=_user(pod, container, path),
        entries=tuple(entries),
        spec=container,
        mounts=tuple(mounts.values()),
    )


def _read_start(container: Mapping[str, Any], metadata: Mapping[str, Any], node: Node, path: str) -> inline.Reading:
    """Return how a container starts etcd, once kubelet has expanded its command."""
    variables = podvariables.resolve(container, metadata, node, path)
    words = [variables.expand(word, f"the command of {path}") for word in _argv(container, path)]
    return inline.read(words, variables.resolved_values(), str(container.get("workingDir") or ""), path)


class _Locations:
    """An index of the manifest lines that define the etcd container's flags and variables."""

    def __init__(self, parsed: document.Document, index: int, start: Start) -> None:
        container = parsed.root.value["spec"].items_of("containers")[index]
        self._words = [*container.items_of("command"), *container.items_of("args")]
        self._variables = {item.plain().get("name"): item.line for item in container.items_of("env")}
        self._parsed, self._start = parsed, start
        self._in_script = any(os.path.basename(str(word.plain())) in SHELLS for word in self._words)

    def locate_flag(self, flag: settings.Flag) -> str:
        wrapper_words = len(self._words) - len(self._start.argv)
        if wrapper_words < 0 or (self._in_script and self._words[wrapper_words].plain() != self._start.argv[0]):
            return self._search(rf"--?{re.escape(flag.name)}(?![\w-])")
        return f"{self._parsed.path}:{self._words[wrapper_words + flag.position].line}"

    def locate_variable(self, name: str) -> str:
        """Return the file and line of the variable's effective assignment."""
        if name in self._start.locations:
            return self._search(f"{name}=")
        return f"{self._parsed.path}:{self._variables[name]}"

    def _search(self, pattern: str) -> str:
        """Return the manifest file and line of the last match for ``pattern`` in the container's command."""
        for word in reversed(self._words):
            source = self._parsed.text[word.start : word.end]
            if matches := list(re.finditer(rf"(?<![\w-]){pattern}", source)):
                line = word.line + source.count("\n", 0, matches[-1].start())
                return f"{self._parsed.path}:{line}"
        return self._parsed.path


def _user(pod: Mapping[str, Any], container: Mapping[str, Any], path: str) -> int:
    """Return the container's ``runAsUser``, falling back to the pod's and then to 0."""
    for level in (container, pod):
        user = _require_mapping(level.get("securityContext") or {}, path, "securityContext").get("runAsUser")
        if isinstance(user, int) and user >= 0:
            return user
    return 0


def edit(raw: bytes, changes: Mapping[str, str], path: str, node: Node | None = None) -> bytes:
    """Return the manifest with etcd's settings changed, appending flags that are missing.

    Only the first YAML document is edited.
    """
    if read(raw, path, node) is None:
        raise RequorumError(f"{path}: the manifest does not run etcd")
    parsed = document.load(raw, path, detect_json=True)
    data = parsed.root.plain()
    read_start = partial(_read_start, metadata=data.get("metadata") or {}, node=node or Node(), path=path)
    _change_settings(_etcd_container(data["spec"], path), changes, read_start, path)
    return editing.edit(parsed, data)


_Reader = Callable[[Mapping[str, Any]], inline.Reading]


def _change_settings(container: Any, changes: Mapping[str, str], read_start: _Reader, path: str) -> None:
    words = _argv(container, path)
    is_direct, flags = command.is_etcd_name(words[0]), settings.from_flags(words)
    for name, value in changes.items():
        if not is_direct:
            container.update(_change_wrapped(container, name, value, read_start, path))
        elif name in flags or not _set_variable(container, name, _escape(value)):
            _set_flag(container, name, _escape(value))


def _escape(value: str) -> str:
    """Return a value in the form that kubelet does not expand."""
    return value.replace("$", "$$")


def _set_variable(container: Any, name: str, value: str) -> bool:
    """Set a setting in the container's ``env``. Return False if it is not there."""
    entries = [entry for entry in container.get("env") or [] if entry.get("name") == settings.variable_name(name)]
    for entry in entries:
        entry["value"] = value
        entry.pop("valueFrom", None)
    return bool(entries)


def _change_wrapped(container: Any, name: str, value: str, read_start: _Reader, path: str) -> Any:
    """Return a copy of the container in which etcd gets the new value, and everything else runs as before."""
    before, variable = read_start(container), settings.variable_name(name)
    flags, variables = _settings_of(before.start)
    # etcd refuses to start if a setting is both a flag and a variable, even an empty one.
    as_variable = variable in variables and name not in flags
    if (variables[variable] if as_variable else flags.get(name)) == value:
        return container
    if as_variable:
        variables[variable] = value
    else:
        flags[name] = value
    for guess in _guesses(container, name, _escape(value), as_variable, path):
        try:
            after = read_start(guess)
        except RequorumError:
            continue
        if _settings_of(after.start) == (flags, variables) and _rest_of(after) == _rest_of(before):
            return guess
    raise inline.refusal(_argv(container, path), path, f"a run could not change {name} without other effects")


def _settings_of(start: Start) -> tuple[dict[str, str], dict[str, str]]:
    variables = {name: value for name, value in start.variables.items() if settings.flag_name(name)}
    return settings.from_flags(start.argv), variables


def _rest_of(reading: inline.Reading) -> tuple[object, ...]:
    """Return what an edit must not change. A script may print the settings, so the words of ``echo`` may differ."""
    start = reading.start
    others = {words for words in reading.others if words[0] not in ("echo", "printf")}
    return start.argv[0], settings.stray_argument(start.argv), start.directory, others


def _guesses(container: Any, name: str, value: str, as_variable: bool, path: str) -> Iterator[Any]:
    """Yield copies of the container that might give etcd a new value."""
    words = _argv(container, path)
    if as_variable:
        commands = rewriting.with_variable(words, settings.variable_name(name), value)
    else:
        commands = rewriting.with_flag(words, name, value)
    for changed in commands:
        guess = copy.deepcopy(container)
        _set_command(guess, changed)
        yield guess
    guess = copy.deepcopy(container)
    if as_variable and _set_variable(guess, name, value):
        yield guess


def _set_command(container: Any, words: list[str]) -> None:
    """Replace the container's command line, keeping its division into ``command`` and ``args``."""
    position = len(container.get("command") or [])
    if position and container.get("args") and len(words) > position:
        container["command"], container["args"] = words[:position], words[position:]
    elif position:
        container["command"] = words
        if container.get("args"):
            container["args"] = []
    else:
        container["args"] = words


def _load(raw: bytes, path: str) -> dict[str, Any]:
    return _require_mapping(document.load(raw, path, detect_json=True).root.plain(), path, "the document")


def _require_mapping(data: Any, path: str, label: str) -> dict[str, Any]:
    if not isinstance(data, dict):
        raise RequorumError(f"{path}: {label} must be a mapping", hint="check that this file is a pod manifest")
    return data


def _mapping_list(data: Mapping[str, Any], key: str, path: str) -> list[Any]:
    """Return the list of mappings under ``key``. Raises RequorumError if the value has another type."""
    items = data.get(key) or []
    if not isinstance(items, list):
        raise RequorumError(f"{path}: {key} must be a list")
    return [_require_mapping(item, path, f"each item of {key}") for item in items]


def _etcd_container(pod: Mapping[str, Any], path: str) -> Any:
    """Return the container whose command or shell script starts etcd, or None."""
    containers = _mapping_list(pod, "containers", path)
    for container in containers:
        if command.mentions_etcd(_argv(container, path)):
            return container
    for container in containers:
        entries = container.get("env") if isinstance(container.get("env"), list) else []
        variables = {str(it.get("name")): str(it.get("value") or UNKNOWN) for it in entries if isinstance(it, dict)}
        if inline.starts_member(_argv(container, path), variables):
            return container
    return None


def _argv(container: Mapping[str, Any], path: str) -> list[str]:
    words: list[str] = []
    for key in ("command", "args"):
        part = container.get(key) or []
        if not isinstance(part, list):
            raise RequorumError(f"{path}: {key} must be a list")
        words += ["" if word is None else str(word) for word in part]
    return words


def _host_paths(pod: Mapping[str, Any], path: str) -> dict[str, str]:
    return {
        str(item.get("name")): str(_require_mapping(item["hostPath"], path, "a hostPath").get("path") or "")
        for item in _mapping_list(pod, "volumes", path)
        if item.get("hostPath")
    }


def _host_mounts(pod: Mapping[str, Any], container: Mapping[str, Any], path: str) -> dict[str, str]:
    """Return the host path of each of the container's hostPath mounts, keyed by container path."""
    host_paths = _host_paths(pod, path)
    volumes = {}
    for item in _mapping_list(container, "volumeMounts", path):
        name = str(item.get("name"))
        if name not in host_paths:
            continue
        if item.get("subPathExpr"):
            raise RequorumError(
                f"{path}: volumeMount {name} uses subPathExpr, which is not supported",
                hint="put the full directory path in the volume's hostPath instead",
            )
        container_path = os.path.normpath(str(item.get("mountPath") or ""))
        volumes[container_path] = os.path.join(host_paths[name], str(item.get("subPath") or "")).rstrip("/")
    return volumes


def _host_path(container_path: str, mounts: Mapping[str, str], path: str) -> str:
    """Translate a container path to a host path, using the innermost mount that contains it."""
    normalized = os.path.normpath(container_path)
    matching = [target for target in mounts if normalized == target or normalized.startswith(target.rstrip("/") + "/")]
    if not matching:
        raise RequorumError(
            f"{path}: no volume of type hostPath contains {container_path}",
            hint="mount a hostPath volume at this path; if the path holds etcd's data, first copy it out of the "
            "running container, because any change to the manifest deletes it",
        )
    mount = max(matching, key=len)
    return os.path.normpath(mounts[mount] + "/" + normalized[len(mount.rstrip("/")) :].lstrip("/"))


def _set_flag(container: Any, name: str, value: str) -> None:
    """Set every occurrence of a flag, written as ``--name=value`` or ``--name value``. Append the flag if it is
    missing.
    """
    words = [(key, position) for key in ("command", "args") for position in range(len(container.get(key) or []))]
    argv = [str(container[key][position]) for key, position in words]
    flags = [flag for flag in settings.parse_flags(argv) if flag.name == name]
    for flag in flags:
        key, position = words[flag.position]
        if flag.count == 1:
            container[key][position] = f"--{name}={value}"
        else:
            key, position = words[flag.position + 1]
            container[key][position] = value
    if not flags:
        container["args" if container.get("args") else "command"].append(f"--{name}={value}")
