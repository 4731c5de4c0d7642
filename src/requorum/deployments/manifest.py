"""etcd's static pod as its manifest says it: flags, variables, image, and where the container's paths lie on the host.

A manifest is read as YAML, and changed as little as possible: comments, order and quotes stay. Paths in it are the
container's; a member's files are the host's, so every path is carried through the volume that holds it.
"""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from requorum.deployments import command, hazards, hostfile, podvariables, settings
from requorum.deployments.command import Command
from requorum.deployments.goyaml import document, editing, kubeobject
from requorum.deployments.hazards import Made
from requorum.deployments.podvariables import Node
from requorum.errors import RequorumError

PATHS = (
    *("data-dir", "wal-dir", "trusted-ca-file", "cert-file", "key-file"),
    *("peer-trusted-ca-file", "peer-cert-file", "peer-key-file", "config-file"),
)
"""Settings that name files or folders in the container."""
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
"""The types of the fields that requorum reads, and of others that people often edit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdPod:
    """The pod that runs etcd. ``settings`` are under the flags' names, their paths the host's; ``container`` is its name
    in the pod, ``user`` the number of whom it runs as (0 where nothing is said). ``made`` are the settings with where they
    stand."""

    name: str
    namespace: str
    container: str
    image: str
    settings: Mapping[str, str]
    user: int = 0
    made: tuple[Made, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Pod:
    """Any static pod: its name, and the command line and the image of each of its containers."""

    name: str
    namespace: str
    commands: tuple[tuple[str, ...], ...]
    images: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Sight:
    """A pod that starts etcd, in whatever way, and the folders of the host that it has."""

    name: str
    folders: tuple[str, ...]


def sight(raw: bytes, path: str) -> Sight | None:
    """Whether a manifest starts etcd at all, also where :func:`read` does not understand how; None where it does not, or is
    no pod's. Raises OverLimit."""
    try:
        data = _load(raw, path)
        if kubeobject.type_field(data, "kind") != "Pod":
            return None
        pod = _mapping(data.get("spec"), path, "spec")
        if not any(command.means_etcd(_argv(row, path)) for row in _rows(pod, "containers", path)):
            return None
        about = _mapping(data.get("metadata") or {}, path, "metadata")
        return Sight(name=str(about.get("name") or ""), folders=tuple(_host_paths(pod, path).values()))
    except hostfile.OverLimit:
        raise
    except RequorumError:
        return None


def read_pod(raw: bytes, path: str) -> Pod | None:
    """The pod of a manifest; None where it is no pod's. Raises RequorumError for what is no manifest."""
    data = _load(raw, path)
    if kubeobject.type_field(data, "kind") != "Pod":
        return None
    about = _mapping(data.get("metadata") or {}, path, "metadata")
    containers = _rows(_mapping(data.get("spec"), path, "spec"), "containers", path)
    return Pod(
        name=str(about.get("name") or ""),
        namespace=str(about.get("namespace") or "default"),
        commands=tuple(tuple(_argv(container, path)) for container in containers),
        images=tuple(str(container["image"]) for container in containers if container.get("image")),
    )


def read(raw: bytes, path: str, node: Node | None = None) -> EtcdPod | None:
    """The etcd of a manifest, on a ``node`` as far as that is known; None where another pod is meant. Raises RequorumError
    for what is no manifest, names a path that is on no volume of the host, or is not understood."""
    data = _load(raw, path)
    if kubeobject.type_field(data, "kind") != "Pod":
        return None
    pod = _mapping(data.get("spec"), path, "spec")
    container = _etcd_of(pod, path)
    if container is None:
        return None
    parsed = document.load(raw, path, detect_json=True)
    kubeobject.check(parsed, "v1", "Pod", _POD)
    about = data.get("metadata") or {}
    variables = podvariables.of_container(container, about, node or Node(), path)
    words = [variables.filled(word, f"the command of {path}") for word in _argv(container, path)]
    own = command.understood(words, path)
    environment = {**variables.known(), **own.environment}
    places = _Places(parsed, pod["containers"].index(container), own)
    if stray := settings.stray_word(own.argv):
        raise RequorumError(
            f"{path}: etcd does not start with {stray!r}, which is no flag and no flag's value",
            hint="a flag without a value is followed by another flag, or by nothing (--flag=true)",
        )
    flags = settings.flags_of(own.argv)
    made = [
        *(
            hazards.by_variable(name, value, places.of_variable(name))
            for name, value in environment.items()
            if settings.flag_of(name)
        ),
        *(hazards.by_flag(flag, places.of_flag(flag)) for flag in flags),
    ]
    values = {**settings.from_variables(environment), **settings.from_flags(own.argv)}
    if not values.get("config-file"):
        values = settings.in_folder(values, str(container.get("workingDir") or ""), path)
    on_host = _volumes(pod, container, path)
    return EtcdPod(
        name=str(about.get("name") or ""),
        namespace=str(about.get("namespace") or "default"),
        container=str(container.get("name") or ""),
        image=str(container.get("image") or ""),
        settings={
            name: _host_path(value, on_host, path) if name in PATHS and value else value
            for name, value in values.items()
        },
        user=_user(pod, container, path),
        made=tuple(made),
    )


class _Places:
    """Finds the file and line of the etcd container's flags and variables."""

    def __init__(self, parsed: document.Document, index: int, own: Command) -> None:
        container = parsed.root.value["spec"].items_of("containers")[index]
        self._words = [*container.items_of("command"), *container.items_of("args")]
        self._variables = {row.plain().get("name"): row.line for row in container.items_of("env")}
        self._parsed, self._own = parsed, own

    def of_flag(self, flag: settings.Flag) -> str:
        """Return the place of a flag."""
        if self._own.shell:
            return self._search(rf"--?{re.escape(flag.name)}(?![\w-])")
        return f"{self._parsed.path}:{self._words[len(self._own.before) + flag.at].line}"

    def of_variable(self, name: str) -> str:
        """Return the place of the assignment that takes effect."""
        if name in self._own.environment:
            return self._search(f"{name}=")
        return f"{self._parsed.path}:{self._variables[name]}"

    def _search(self, pattern: str) -> str:
        """Return the place of the last match. A shell script is one word that may span lines."""
        for word in reversed(self._words):
            source = self._parsed.text[word.start : word.end]
            if matches := list(re.finditer(rf"(?<![\w-]){pattern}", source)):
                line = word.line + source.count("\n", 0, matches[-1].start())
                return f"{self._parsed.path}:{line}"
        return self._parsed.path


def _user(pod: Mapping[str, Any], container: Mapping[str, Any], path: str) -> int:
    """runAsUser, the container's before the pod's."""
    for level in (container, pod):
        user = _mapping(level.get("securityContext") or {}, path, "securityContext").get("runAsUser")
        if isinstance(user, int) and user >= 0:
            return user
    return 0


def edited(raw: bytes, changes: Mapping[str, str], path: str, node: Node | None = None) -> bytes:
    """A manifest in which etcd has other values for some flags; a flag that it lacks is added behind the others. What lies
    behind its first document stays as it is."""
    if read(raw, path, node) is None:
        raise RequorumError(f"{path}: it runs no etcd")
    parsed = document.load(raw, path, detect_json=True)
    data = parsed.root.plain()
    _change(data, {name: value.replace("$", "$$") for name, value in changes.items()}, path)
    return editing.edited(parsed, data)


def _change(data: Any, changes: Mapping[str, str], path: str) -> None:
    container = _etcd_of(_mapping(data, path, "it").get("spec") or {}, path)
    own = command.understood(_argv(container, path), path)
    variables = {settings.variable_of(name): name for name in changes}
    flags = settings.from_flags(own.argv)
    by_variable = set()
    for variable in container.get("env") or []:
        name = variables.get(str(variable.get("name")))
        if name and name not in flags and settings.variable_of(name) not in own.environment:
            variable["value"] = changes[name]
            variable.pop("valueFrom", None)
            by_variable.add(name)
    left = {name: value for name, value in changes.items() if name not in by_variable}
    if own.wrapped and left:
        _change_wrapped(container, own, flags, left)
        return
    for name, value in left.items():
        _set_flag(container, name, value)


def _change_wrapped(container: Any, own: Command, flags: Mapping[str, str], changes: Mapping[str, str]) -> None:
    """Give etcd behind a shell or ``env`` other flags: the words are written anew, where they stood."""
    fixed = {
        settings.variable_of(name): value
        for name, value in changes.items()
        if name not in flags and settings.variable_of(name) in own.environment
    }
    argv = settings.with_flags(own.argv, {name: value for name, value in changes.items() if name in flags})
    argv += [
        f"--{name}={value}"
        for name, value in changes.items()
        if name not in flags and settings.variable_of(name) not in fixed
    ]
    words = own.with_argv(argv, fixed)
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
    return _mapping(document.load(raw, path, detect_json=True).root.plain(), path, "it")


def _mapping(data: Any, path: str, what: str) -> dict[str, Any]:
    if not isinstance(data, dict):
        raise RequorumError(f"{path}: {what} must be a mapping", hint="is this a pod's manifest?")
    return data


def _rows(data: Mapping[str, Any], key: str, path: str) -> list[Any]:
    """A list of mappings."""
    rows = data.get(key) or []
    if not isinstance(rows, list):
        raise RequorumError(f"{path}: {key} must be a list")
    return [_mapping(row, path, f"each of {key}") for row in rows]


def _etcd_of(pod: Mapping[str, Any], path: str) -> Any:
    """The container that runs etcd: by the program that it starts, a shell's script included."""
    return next((row for row in _rows(pod, "containers", path) if command.means_etcd(_argv(row, path))), None)


def _argv(container: Mapping[str, Any], path: str) -> list[str]:
    words: list[str] = []
    for key in ("command", "args"):
        part = container.get(key) or []
        if not isinstance(part, list):
            raise RequorumError(f"{path}: {key} must be a list")
        words += ["" if word is None else str(word) for word in part]
    return words


def _host_paths(pod: Mapping[str, Any], path: str) -> dict[str, str]:
    """The folders of the host that a pod has, by the names of its volumes."""
    return {
        str(row.get("name")): str(_mapping(row["hostPath"], path, "a hostPath").get("path") or "")
        for row in _rows(pod, "volumes", path)
        if row.get("hostPath")
    }


def _volumes(pod: Mapping[str, Any], container: Mapping[str, Any], path: str) -> dict[str, str]:
    """Where each mount of the container lies on the host, by its path in the container."""
    hosts = _host_paths(pod, path)
    volumes = {}
    for row in _rows(container, "volumeMounts", path):
        name = str(row.get("name"))
        if name not in hosts:
            continue
        if row.get("subPathExpr"):
            raise RequorumError(
                f"{path}: the subPathExpr of {name} is not understood", hint="name its folder in hostPath"
            )
        inside = os.path.normpath(str(row.get("mountPath") or ""))
        volumes[inside] = os.path.join(hosts[name], str(row.get("subPath") or "")).rstrip("/")
    return volumes


def _host_path(inside: str, on_host: Mapping[str, str], path: str) -> str:
    """A path in the container as the host knows it, by the innermost mount that holds it."""
    wanted = os.path.normpath(inside)
    holding = [one for one in on_host if wanted == one or wanted.startswith(one.rstrip("/") + "/")]
    if not holding:
        raise RequorumError(
            f"{path}: {inside} is on no volume of the host", hint="what etcd writes there is lost with its container"
        )
    mount = max(holding, key=len)
    return os.path.normpath(on_host[mount] + "/" + wanted[len(mount.rstrip("/")) :].lstrip("/"))


def _set_flag(container: Any, name: str, value: str) -> None:
    """Give a flag another value, where it stands last: ``--name=value`` in one word, or in two."""
    words = [(key, position) for key in ("command", "args") for position in range(len(container.get(key) or []))]
    argv = [str(container[key][position]) for key, position in words]
    flags = [flag for flag in settings.flags_of(argv) if flag.name == name]
    for flag in flags:
        key, position = words[flag.at]
        if flag.count == 1:
            container[key][position] = f"--{name}={value}"
        else:
            key, position = words[flag.at + 1]
            container[key][position] = value
    if not flags:
        container["args" if container.get("args") else "command"].append(f"--{name}={value}")
