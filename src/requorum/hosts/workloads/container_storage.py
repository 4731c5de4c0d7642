"""Find where a container keeps etcd's data: on its volumes, in its own layer, or in a place that it has lost.

Invariant: a place that could not be searched is reported. It may hold the only copy.
"""

import contextlib
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from requorum.base.errors import Unreachable
from requorum.base.messages.long_lists import abridged
from requorum.base.shell import shell_scripts, shellwords
from requorum.hosts.system import helper
from requorum.hosts.workloads import engine
from requorum.hosts.workloads.engine import Engine, Inspected

MAX_SEARCHED, MAX_FOUND = 200, 12
_MAX_SPLITS = 4
_IN_LAYER = re.compile(r"^[AC] (/.*?)(?:/member/(?:wal|snap)|\.requorum)$", re.MULTILINE)
_VFS_LAYER = (
    """root=$("$1" info -f '{{.DockerRootDir}}') && id=$(cat "$root/image/vfs/layerdb/mounts/$2/mount-id") && """
    'echo "$root/vfs/dir/$id"'
)
_ELSEWHERE = "the unused volumes and the project's directory"
FOUND_LABEL = "io.requorum.found"
"""A helper's label with the places that it mounts below :data:`helper.FOUND`, as JSON."""


@dataclass(frozen=True, slots=True)
class Contents:
    """What a member's volumes hold. ``needs_root`` means that root can handle files that the member's user cannot."""

    has_data: bool
    needs_root: bool


@dataclass(frozen=True, slots=True)
class Layer:
    """A container's own layer.

    - ``path``: where the engine's host has it; empty if etcd does not use it, or if the storage driver hides it
    - ``data_dirs``: the container's paths of the data dirs in it
    - ``unsearched``: what could not be read, and why
    """

    path: str = ""
    data_dirs: tuple[str, ...] = ()
    unsearched: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Search:
    """The data dir inside each volume or host path in which one was ``found``, and why others are ``unsearched``.

    The data dirs of one cluster are offered together. While a place is unsearched, the data is not called gone.
    """

    found: Mapping[str, str] = field(default_factory=dict)
    unsearched: Mapping[str, str] = field(default_factory=dict)


def lasting_mounts(container: Inspected) -> list[Inspected]:
    """Return the writable mounts that outlive a container."""
    return [mount for mount in container["Mounts"] if mount["Type"] != "tmpfs" and mount.get("RW", True)]


def describe_mounts(container: Inspected) -> dict[str, str]:
    """Return what is mounted at each mount point, for messages."""
    return {
        mount["Destination"]: f"the volume {mount['Name']}" if mount.get("Name") else f"the host path {mount['Source']}"
        for mount in container["Mounts"]
        if mount["Type"] != "tmpfs"
    }


def find_layer(client: Engine, container: Inspected) -> Layer:
    """Look for data dirs in a container's own layer."""
    name, unsearched = engine.name_of(container), {}
    try:
        changes = client.run("diff", name)
    except Unreachable as err:
        changes, unsearched = "", {"the container's own layer": err.message}
    found = tuple(path for path in dict.fromkeys(_IN_LAYER.findall(changes)) if ".requorum/" not in path)
    if not found and lasting_mounts(container):
        return Layer(unsearched=unsearched)
    if path := _layer_path(client, container):
        return Layer(path, found, unsearched)
    for data_dir in found:
        copy = shellwords.join([client.program, "cp", f"{name}:{data_dir}", f"{name}-data"])
        unsearched[f"{data_dir} in the container's own layer"] = (
            f"it has etcd data, but the storage driver hides it; keep the container, and copy the data with `{copy}`"
        )
    return Layer(unsearched=unsearched)


def _layer_path(client: Engine, container: Inspected) -> str:
    driver = container.get("GraphDriver") or {}
    if driver.get("Name") == "vfs" and client.program == "docker":
        with contextlib.suppress(Unreachable):
            return client.script(_VFS_LAYER, container["Id"]).strip()
    return str((driver.get("Data") or {}).get("UpperDir", ""))


def examine(client: Engine, container: Inspected, helper_name: str, uid: str) -> Contents:
    """Look at a member's volumes through its helper."""
    script = shell_scripts.load("hosts/workloads/scripts/examine_volumes.sh")
    paths = [mount["Destination"] for mount in lasting_mounts(container)]
    words = client.run("exec", "-u", "0", helper_name, "sh", "-c", script, "sh", uid, *paths).split()
    return Contents(has_data="data" in words, needs_root="foreign" in words and "remote" not in words)


def search(client: Engine, container: Inspected, image: str) -> Search:
    """Search the volumes and host paths that a container without data may have had. Nothing is changed.

    ``compose down`` leaves an anonymous volume dangling, and a renamed project directory takes its bind mounts along.
    """
    try:
        volumes = client.run("volume", "ls", "-q", "--filter=dangling=true").split()
        places = [*_project_paths(client, container), *volumes]
    except Unreachable as err:
        return Search(unsearched={_ELSEWHERE: err.message})
    result = _search_in(client, places[:MAX_SEARCHED], image, _MAX_SPLITS) if places else Search()
    unsearched = {**result.unsearched}
    unsearched |= dict.fromkeys([*result.found][MAX_FOUND:], f"it has etcd data, but only {MAX_FOUND} places are read")
    if len(places) > MAX_SEARCHED:
        unsearched[abridged(places[MAX_SEARCHED:])] = f"only {MAX_SEARCHED} places are searched"
    return Search(dict([*result.found.items()][:MAX_FOUND]), unsearched)


def _search_in(client: Engine, places: list[str], image: str, splits: int) -> Search:
    """Search in one container. A volume that cannot be mounted fails it, so each half is then tried by itself."""
    script = shell_scripts.load("hosts/workloads/scripts/find_data.sh")
    options = ("--rm", "--network=none", "--user=0", "--security-opt=label=disable", "--entrypoint=sh")
    try:
        output = client.run("run", *options, *mount_options(places), image, "-c", script)
    except Unreachable as err:
        if not splits or not (middle := len(places) // 2):
            return Search(unsearched={abridged(places): err.message})
        first, second = (_search_in(client, half, image, splits - 1) for half in (places[:middle], places[middle:]))
        return Search({**first.found, **second.found}, {**first.unsearched, **second.unsearched})
    found: dict[str, str] = {}
    unread: dict[str, str] = {}
    for number, inside in re.findall(rf"(?m)^{helper.FOUND}/(\d+)(/.*?|)/member/(?:wal|snap)$", output):
        if int(number) < len(places) and inside.isprintable():
            place = places[int(number)]
            # A project's directory may have the data dirs of several members, so each is mounted by itself.
            if place.startswith("/") and ":" not in inside:
                found[place + inside] = ""
            elif found.setdefault(place, inside) != inside:
                unread[f"{inside or '/'} in {place}"] = "it has etcd data, but only one data dir of a volume is read"
    if output.split()[-1:] != ["complete"]:
        unread[f"all of {abridged(places)}"] = "the search timed out, or a directory denied it"
    return Search(found, unread)


def _project_paths(client: Engine, container: Inspected) -> list[str]:
    """Return the project's directory, and the paths in its siblings that match its bind mounts."""
    if not (project := engine.labels_of(container).get(engine.COMPOSE_DIRECTORY, "")).startswith("/"):
        return []
    sources = [mount["Source"] for mount in lasting_mounts(container) if mount["Type"] == "bind"]
    relative = [os.path.relpath(path, project) for path in sources if path.startswith(f"{project}/")]
    script = shell_scripts.load("hosts/workloads/scripts/list_project_paths.sh")
    paths = client.script(script, project, *relative).splitlines()
    return [path for path in paths if path not in sources and ":" not in path]


def mount_options(places: Mapping[str, str] | list[str]) -> list[str]:
    """Return the options that mount volumes and host paths read-only, numbered in order.

    The helper is started again with them if its member's data is found elsewhere.
    """
    return [f"--volume={place}:{helper.FOUND}/{number}:ro" for number, place in enumerate(places)]


def describe_found(found: Mapping[str, str]) -> dict[str, str]:
    """Return a description for each data dir from :func:`search`, by its path in the helper."""
    return {
        f"{helper.FOUND}/{number}{inside}": f"the host path {place}{inside}"
        if place.startswith("/")
        else f"the unused volume {place} (do not prune it)"
        for number, (place, inside) in enumerate(found.items())
    }
