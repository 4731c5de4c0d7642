"""Read and edit the manifest of etcd's static pod.

Paths in the manifest are container paths, so they are translated to host paths through the pod's volumes. Edits
preserve comments, order and quoting where possible.

Keys are case-sensitive. Arguments and ``env`` values must be strings.
"""

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from requorum.base.errors import RequorumError
from requorum.deployments import command, hazards, hostfile, podvariables, settings
from requorum.deployments.command import Command
from requorum.deployments.goyaml import document, editing, kubeobject
from requorum.deployments.hazards import SettingValue
from requorum.deployments.podvariables import Node

PATH_SETTINGS = (
    *("data-dir", "wal-dir", "trusted-ca-file", "cert-file", "key-file"),
    *("peer-trusted-ca-file", "peer-cert-file", "peer-key-file", "config-file"),
)
"""The etcd settings whose values are paths inside the container."""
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
        if not any(command.starts_etcd(_argv(item, path)) for item in _mapping_list(pod, "containers", path)):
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

    ``node`` supplies values for the downward API. Raises RequorumError if the manifest is invalid or unsupported, or if
    one of etcd's paths is not on a hostPath volume.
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
    variables = podvariables.resolve(container, metadata, node or Node(), path)
    words = [variables.expand(word, f"the command of {path}") for word in _argv(container, path)]
    etcd_command = command.parse(words, path)
    environment = {**variables.resolved_values(), **etcd_command.environment}
    locations = _Locations(parsed, pod["containers"].index(container), etcd_command)
    if stray := settings.stray_argument(etcd_command.argv):
        raise RequorumError(
            f"{path}: etcd rejects the argument {stray!r}, which is neither a flag nor a flag's value",
            hint="boolean flags do not take a separate value; write `--flag` or `--flag=true`",
        )
    flags = settings.parse_flags(etcd_command.argv)
    entries = [
        *(
            hazards.from_variable(name, value, locations.locate_variable(name))
            for name, value in environment.items()
            if settings.flag_name(name)
        ),
        *(hazards.from_flag(flag, locations.locate_flag(flag)) for flag in flags),
    ]
    values = {**settings.from_variables(environment), **settings.from_flags(etcd_command.argv)}
    if not values.get("config-file"):
        values = settings.resolve_directories(values, str(container.get("workingDir") or ""), path)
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


class _Locations:
    """An index of the manifest lines that define the etcd container's flags and variables."""

    def __init__(self, parsed: document.Document, index: int, etcd_command: Command) -> None:
        container = parsed.root.value["spec"].items_of("containers")[index]
        self._words = [*container.items_of("command"), *container.items_of("args")]
        self._variables = {item.plain().get("name"): item.line for item in container.items_of("env")}
        self._parsed, self._command = parsed, etcd_command

    def locate_flag(self, flag: settings.Flag) -> str:
        if self._command.shell:
            return self._search(rf"--?{re.escape(flag.name)}(?![\w-])")
        return f"{self._parsed.path}:{self._words[len(self._command.prefix) + flag.position].line}"

    def locate_variable(self, name: str) -> str:
        """Return the file and line of the variable's effective assignment."""
        if name in self._command.environment:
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
    _change_settings(data, {name: value.replace("$", "$$") for name, value in changes.items()}, path)
    return editing.edit(parsed, data)


def _change_settings(data: Any, changes: Mapping[str, str], path: str) -> None:
    container = _etcd_container(_require_mapping(data, path, "the document").get("spec") or {}, path)
    etcd_command = command.parse(_argv(container, path), path)
    variables = {settings.variable_name(name): name for name in changes}
    flags = settings.from_flags(etcd_command.argv)
    by_variable = set()
    for variable in container.get("env") or []:
        name = variables.get(str(variable.get("name")))
        if name and name not in flags and settings.variable_name(name) not in etcd_command.environment:
            variable["value"] = changes[name]
            variable.pop("valueFrom", None)
            by_variable.add(name)
    remaining = {name: value for name, value in changes.items() if name not in by_variable}
    if etcd_command.wrapped and remaining:
        _change_wrapped(container, etcd_command, flags, remaining)
        return
    for name, value in remaining.items():
        _set_flag(container, name, value)


def _change_wrapped(
    container: Any, etcd_command: Command, flags: Mapping[str, str], changes: Mapping[str, str]
) -> None:
    """Rewrite the container's command line to change the settings of an etcd started through a shell or ``env``."""
    inline = {
        settings.variable_name(name): value
        for name, value in changes.items()
        if name not in flags and settings.variable_name(name) in etcd_command.environment
    }
    argv = settings.with_flags(etcd_command.argv, {name: value for name, value in changes.items() if name in flags})
    argv += [
        f"--{name}={value}"
        for name, value in changes.items()
        if name not in flags and settings.variable_name(name) not in inline
    ]
    words = etcd_command.with_argv(argv, inline)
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
    return next(
        (item for item in _mapping_list(pod, "containers", path) if command.starts_etcd(_argv(item, path))), None
    )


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
