"""Read kubelet's ``--config`` file and apply the drop-ins from its ``--config-dir``."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from requorum.deployments import hostfile, thresholds
from requorum.deployments.goyaml import document, kubeobject
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.system import commands

MAX_DROP_INS = 1000
_FIND_SECONDS = 20.0
_KIND = "KubeletConfiguration"
_PATHS = ("staticPodPath", "podLogsDir")
_SHAPE = {
    **dict.fromkeys((*_PATHS, "containerRuntimeEndpoint"), str),
    "evictionHard": {kubeobject.ANY_KEY: str},
    "evictionSoft": {kubeobject.ANY_KEY: str},
    "imageGCHighThresholdPercent": int,
    "mergeDefaultEvictionSettings": bool,
}
"""The types of the KubeletConfiguration fields that requorum uses."""


class AmbiguousDropIn(RequorumError):
    """Raised when the effect of a drop-in depends on the kubelet version."""


def read(host: Connection, path: str, drop_in_dir: str) -> dict[str, Any]:
    """Return the kubelet config fields that requorum uses. Raises OSError or RequorumError if they cannot be read.

    ``path`` is the main config file. Either ``path`` or ``drop_in_dir`` may be empty. As in kubelet, relative paths are
    resolved and default eviction thresholds are added before the drop-ins are applied.
    """
    config: dict[str, Any] = {}
    if path:
        parsed = _load(host, path)
        kubeobject.check(parsed, "kubelet.config.k8s.io/v1beta1", _KIND, _SHAPE)
        config = _apply_patch({}, _fields(parsed))
        for key in _PATHS:
            if config.get(key):
                config[key] = os.path.normpath(os.path.join(os.path.dirname(path), config[key]))
    if config.pop("mergeDefaultEvictionSettings", False) or "evictionHard" not in config:
        config["evictionHard"] = {**thresholds.DEFAULT_EVICTION, **config.get("evictionHard", {})}
    main, set_by = config, {}
    for drop_in in _drop_ins(host, drop_in_dir) if drop_in_dir else ():
        patch = _load(host, str(drop_in))
        _check_drop_in(patch, main)
        config = _apply_patch(config, _fields(patch))
        set_by.update(dict.fromkeys(_fields(patch), patch))
    for key, patch in set_by.items():  # kubelet checks types only after the merge
        kubeobject.check(patch, "", _KIND, {key: _SHAPE[key]})
    config.pop("mergeDefaultEvictionSettings", None)
    return {"evictionHard": {}, **config}


def _load(host: Connection, path: str) -> document.Document:
    return document.load(hostfile.read(host, path), path, detect_json=True)


def _check_drop_in(patch: document.Document, main: Mapping[str, Any]) -> None:
    """Raise RequorumError if kubelet rejects a drop-in or its effect depends on the kubelet version.

    kubelet 1.31 merges drop-ins using its internal field names, while 1.34 uses the public ones. The results differ if
    a key has the wrong case, or if the drop-in replaces a value from the main config file with null or with a value of
    a different type.
    """
    kubeobject.check(patch, "", _KIND, {})
    if patch.repeated_line:
        raise kubeobject.rejection_error(
            f"{patch.path}:{patch.repeated_line}", "a drop-in file must not contain duplicate keys"
        )
    spellings = {key.lower(): key for key in _SHAPE}
    for key, node in patch.root.value.items():
        name = spellings.get(key.lower())
        if name and (key != name or (name in main and type(node.value) is not type(main[name]))):
            raise AmbiguousDropIn(
                f"{patch.path}:{node.line}: the effect of this setting depends on the kubelet version; write "
                f"the key as {name} (case-sensitive), and give it a non-null value of the correct type"
            )


def _fields(parsed: document.Document) -> dict[str, Any]:
    return {key: value for key, value in parsed.root.plain().items() if key in _SHAPE}


def _drop_ins(host: Connection, directory: str) -> list[Path]:
    """List the drop-ins in kubelet's order: by name, depth first, without following links to directories."""
    argv = ["find", directory, "-name", "*.conf", "!", "-type", "d", "-print0"]
    try:
        names = host.call(commands.run, argv, seconds=_FIND_SECONDS, cwd="/").out.split("\0")[:-1]
    except commands.ProgramError as err:
        raise RequorumError(f"{directory}: cannot list kubelet's drop-ins: {err}") from err
    if len(names) > MAX_DROP_INS:
        raise hostfile.OverLimit(directory, f"the directory exceeds the limit of {MAX_DROP_INS} drop-ins")
    return sorted(map(Path, names), key=lambda path: path.parts)


def _apply_patch(base: object, patch: Mapping[str, Any]) -> dict[str, Any]:
    """Apply a JSON merge patch (RFC 7386): mappings are merged, and null removes a key."""
    result = dict(base) if isinstance(base, dict) else {}
    for key, value in patch.items():
        if value is None:
            result.pop(key, None)
        else:
            result[key] = _apply_patch(result.get(key, {}), value) if isinstance(value, dict) else value
    return result
