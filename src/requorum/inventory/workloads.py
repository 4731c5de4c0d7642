"""Describe members in a StatefulSet or in containers: in an inventory's entries, or by asking kubectl or the engine."""

import contextlib
import json
import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from requorum.base.errors import UsageError
from requorum.base.user_input import input_files
from requorum.hosts.workload_target import Target
from requorum.inventory import yaml_tree
from requorum.inventory.fields import Field, Invalid

KEYS = ("statefulset", "context", "kubeconfig", "container", "engine", "helper_image", "pod_overlay")
ENGINES = ("docker", "podman")
_LABEL = r"[a-z0-9](?:[a-z0-9.-]*[a-z0-9])?"
STATEFULSET = re.compile(rf"(?:({_LABEL})/)?({_LABEL})")
CONTAINER = re.compile(r"[A-Za-z0-9][\w.-]*", re.ASCII)
IMAGE = re.compile(r"|\w[\w./:@-]*", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkloadSelection:
    """The StatefulSet, Compose file or containers that the operator named.

    - ``statefulset``: ``NAMESPACE/NAME``, or a name in the context's namespace
    - ``context``, ``kubeconfig``: kubectl's options; they also override an inventory's
    - ``compose``: a Compose file or its directory, on the engine's host
    - ``containers``: comma-separated container names
    - ``helper_image``: the image of the helper pods or containers; it also overrides an inventory's
    - ``pod_overlay``: a YAML file with changes to the pods that requorum creates; it also overrides an inventory's
    """

    statefulset: str = ""
    context: str = ""
    kubeconfig: str = ""
    compose: str = ""
    containers: str = ""
    helper_image: str = ""
    pod_overlay: str = ""

    def __post_init__(self) -> None:
        if sum(map(bool, (self.statefulset, self.compose, self.containers))) > 1:
            raise UsageError("use only one of --statefulset, --compose and --container")
        if self.statefulset and not STATEFULSET.fullmatch(self.statefulset):
            raise UsageError(f"--statefulset {self.statefulset!r} is not NAMESPACE/NAME")
        if self.containers and not all(map(CONTAINER.fullmatch, self.containers.split(","))):
            raise UsageError(f"--container {self.containers!r} is not a comma-separated list of container names")
        if not IMAGE.fullmatch(self.helper_image):
            raise UsageError(f"--helper-image {self.helper_image!r} is not the name of an image")

    @property
    def given(self) -> bool:
        """Whether the selection names any member."""
        return bool(self.statefulset or self.compose or self.containers)

    @property
    def args(self) -> Sequence[tuple[str, str]]:
        """The options and their values."""
        values = self.statefulset, self.context, self.kubeconfig, self.compose, self.containers, self.helper_image
        return [*zip(OPTIONS, (*values, self.pod_overlay), strict=True)]

    def override(self, target: Target) -> Target:
        """Return a target with this selection's kubectl options and image."""
        target = replace(target, image=self.helper_image or target.image)
        if not target.statefulset:
            return target
        kubeconfig = os.path.abspath(self.kubeconfig) if self.kubeconfig else target.kubeconfig
        overlay = _read_overlay(Path(self.pod_overlay)) if self.pod_overlay else target.overlay
        return replace(target, context=self.context or target.context, kubeconfig=kubeconfig, overlay=overlay)


OPTIONS = ("--statefulset", "--context", "--kubeconfig", "--compose", "--container", "--helper-image", "--pod-overlay")


def _read_overlay(path: Path) -> str:
    with input_files.parsing(path):
        tree = yaml_tree.parse_native(input_files.decode(input_files.read(path)))
        try:
            return _parse_overlay(Field(yaml_tree.value_of(tree)))
        except Invalid as err:
            raise UsageError(f"{path}, line {yaml_tree.line_of(tree, err.keys)}: {err}", hint=err.hint) from err


def _parse_overlay(overlay: Field) -> str:
    """Return an overlay as JSON. Raises Invalid."""
    overlay.allow("metadata", "spec", "container")
    overlay["metadata"].allow("labels", "annotations")
    for key in ("labels", "annotations"):
        overlay["metadata"][key].named_entries()
    for part, own in (
        ("spec", ("containers", "initContainers", "volumes")),
        ("container", ("name", "command", "env", "volumeMounts")),
    ):
        if taken := [key for key in own if key in overlay[part].named_entries()]:
            raise overlay[part][taken[0]].invalid("requorum sets this key itself")
    return "" if overlay.unset else json.dumps(overlay.value, default=str)


def parse(name: str, entry: Field, directory: Path, *, over_ssh: bool) -> Target | None:
    """Return the pod or container in a host's entry, if it has one. Raises Invalid."""
    statefulset, container, image = (entry[key].name() for key in ("statefulset", "container", "helper_image"))
    if not (statefulset or container):
        if stray := [key for key in KEYS if not entry[key].unset]:
            raise entry[stray[0]].invalid("this key needs `statefulset` or `container` beside it")
        return None
    foreign = ("container", "engine", "address") if statefulset else ("context", "kubeconfig", "pod_overlay")
    if stray := [key for key in (*foreign, "etcd", "local") if not entry[key].unset]:
        raise entry[stray[0]].invalid(f"this key does not apply to a {'StatefulSet' if statefulset else 'container'}")
    if not IMAGE.fullmatch(image):
        raise entry["helper_image"].invalid(f"{image!r} is not the name of an image")
    if container:
        if not CONTAINER.fullmatch(container):
            raise entry["container"].invalid(f"{container!r} is not the name of a container")
        engine = "" if entry["engine"].unset else entry["engine"].choice(ENGINES)
        return Target(name=container, engine=engine, over_ssh=over_ssh, image=image)
    if not ((match := STATEFULSET.fullmatch(statefulset)) and match[1]):
        raise entry["statefulset"].invalid("expected NAMESPACE/NAME")
    if not re.fullmatch(rf"{re.escape(match[2])}-\d{{1,9}}", name):
        raise entry.invalid(f"a member of this StatefulSet must have the name of its pod, such as {match[2]}-0")
    kubeconfig = entry["kubeconfig"].name()
    with contextlib.suppress(RuntimeError):
        kubeconfig = kubeconfig and str(directory / Path(kubeconfig).expanduser())
    context, overlay = entry["context"].name(), _parse_overlay(entry["pod_overlay"])
    return Target(
        name=name, statefulset=statefulset, context=context, kubeconfig=kubeconfig, image=image, overlay=overlay
    )


def to_entry(target: Target) -> dict[str, Any]:
    """Return the keys that :func:`parse` reads."""
    container = "" if target.statefulset else target.name
    values = target.statefulset, target.context, target.kubeconfig, container, target.engine, target.image
    overlay = target.overlay and json.loads(target.overlay)
    return {key: value for key, value in zip(KEYS, (*values, overlay), strict=True) if value}
