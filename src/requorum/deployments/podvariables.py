"""Resolve a container's environment variables and expand ``$(NAME)`` references as kubelet does.

The rules come from Kubernetes (third_party/forked/golang/expansion and "Define Dependent Environment Variables"). A
variable can refer to earlier ones, ``$$`` is a literal dollar sign, and undefined references are left unchanged. Values
that are available only from the cluster or the running pod are never guessed, so depending on one is an error.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from requorum.base.errors import RequorumError

_REFERENCE = re.compile(r"\$(?:\$|\(([^)]*)\))")
_SUBSCRIPT = re.compile(r"metadata\.(labels|annotations)\['(.*)'\]")


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """The name and IP address of the node that runs a static pod. Each is empty if unknown."""

    name: str = ""
    ip: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Variables:
    """A container's environment variables. ``unknown`` maps each variable that cannot be resolved to the reason."""

    path: str
    values: dict[str, str] = field(default_factory=dict)
    unknown: dict[str, str] = field(default_factory=dict)

    def expand(self, text: str, location: str) -> str:
        """Expand ``$(NAME)`` references in ``text``. Raises RequorumError if a referenced value is unknown."""

        def value(match: re.Match[str]) -> str:
            name = match.group(1)
            if name is None:
                return "$"
            if name in self.unknown:
                raise RequorumError(
                    f"{location} uses $({name}), {self.unknown[name]}",
                    hint=f"set the variable to a literal value in {self.path}",
                )
            return self.values.get(name, match.group(0))

        return _REFERENCE.sub(value, text)

    def resolved_values(self) -> dict[str, str]:
        """Return the resolved variables. Raises RequorumError if the value of an ETCD_* variable is unknown."""
        for name, reason in self.unknown.items():
            if name.startswith("ETCD_"):
                raise RequorumError(
                    f"{self.path}: cannot resolve {name}, {reason}",
                    hint=f"set the variable to a literal value in {self.path}",
                )
        return self.values


def resolve(container: Mapping[str, Any], metadata: Mapping[str, Any], node: Node, path: str) -> Variables:
    """Resolve a container's environment variables.

    Raises RequorumError if ``env`` is invalid or ``envFrom`` is used.
    """
    if container.get("envFrom"):
        raise RequorumError(
            f"{path}: envFrom is not supported, because it refers to variables that are defined outside the manifest",
            hint="define the variables under `env` in the manifest",
        )
    entries = container.get("env") or []
    if not isinstance(entries, list):
        raise RequorumError(f"{path}: env must be a list")
    variables = Variables(path=path)
    for entry in entries:
        if not isinstance(entry, dict):
            raise RequorumError(
                f"{path}: each item of env must be a mapping", hint="check that this file is a pod manifest"
            )
        name, source = str(entry.get("name")), entry.get("valueFrom")
        variables.values.pop(name, None)
        variables.unknown.pop(name, None)
        if source:
            value, reason = _resolve_value_from(source, metadata, node, variables)
        else:
            text = entry.get("value")
            value, reason = _resolve_value("" if text is None else str(text), variables)
        if reason:
            variables.unknown[name] = reason
        else:
            variables.values[name] = value
    return variables


def _resolve_value(text: str, earlier: Variables) -> tuple[str, str]:
    needed = [name for name in _REFERENCE.findall(text) if name in earlier.unknown]
    if needed:
        return "", earlier.unknown[needed[0]]
    return earlier.expand(text, earlier.path), ""


def _resolve_value_from(source: Any, metadata: Mapping[str, Any], node: Node, earlier: Variables) -> tuple[str, str]:
    """Resolve a ``valueFrom`` entry. Return ``(value, "")``, or ``("", reason)`` if the value is unknown."""
    field_ref = source.get("fieldRef") if isinstance(source, dict) else None
    if not isinstance(field_ref, dict):
        kind = next(iter(source), "valueFrom") if isinstance(source, dict) else "valueFrom"
        return "", f"whose value comes from outside the manifest ({kind})"
    field_path = str(field_ref.get("fieldPath", ""))
    labels = _SUBSCRIPT.fullmatch(field_path)
    if labels:
        return str((metadata.get(labels.group(1)) or {}).get(labels.group(2)) or ""), ""
    known_fields = {
        "metadata.name": f"{metadata.get('name', '')}-{node.name}" if node.name else "",
        "metadata.namespace": str(metadata.get("namespace") or "default"),
        "spec.nodeName": node.name,
        "status.hostIP": node.ip,
        "status.podIP": node.ip,
    }
    value = known_fields.get(field_path, "")
    return (value, "") if value else ("", f"whose value ({field_path}) is available only in the running pod")
