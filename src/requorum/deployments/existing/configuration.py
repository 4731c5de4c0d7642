"""Read the configuration of etcd in an existing container, with the host's paths."""

import posixpath
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.deployments import name_resolution, settings
from requorum.deployments.config import MemberConfig
from requorum.deployments.container import options
from requorum.deployments.container.engines import Container
from requorum.deployments.existing import entrypoint
from requorum.deployments.existing.entrypoint import Start
from requorum.deployments.systemd import unitsettings
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts.connection import Connection
from requorum.hosts.system import files

_KOLLA_AUTHORITIES = "/var/lib/kolla/config_files/ca-certificates"


def read(host: Connection, container: Container, start: Start) -> MemberConfig:
    """Return the member's configuration. Raises RequorumError if it is unreadable, or uses a path that is not mounted."""
    title, container_paths = container.title, {}

    def on_host(path: str) -> str:
        path = posixpath.normpath(posixpath.join(start.folder, path))
        host_path = options.host_path(path, start.paths, title)
        container_paths[host_path] = path
        return host_path

    variables = {
        name: value
        for name, value in start.variables.items()
        if name.startswith("ETCD_") or (name.startswith("ETCDCTL_") and entrypoint.is_mounted(value, start.paths))
    }
    invocation = unitsettings.Invocation(argv=start.argv, variables=variables, locations={})
    origin = SystemdDeployment(unit=title, exec_at=title, working_dir=start.folder)
    config = unitsettings.build_config(host, invocation, origin, lambda _: title, on_host)
    for target, source in container.mounts:
        if f"{target}/".startswith(f"{container_paths[config.data_dir]}/member/") and source != config.wal_dir:
            raise RequorumError(f"{title}: {source} is mounted inside etcd's data dir, at {target}")
    recreate = ", by creating the container again with the same volumes"
    return replace(
        config,
        peer_urls=name_resolution.peer_urls(config),
        listen_peer_urls=config.listen_peer_urls if container.host_network else (),
        listen_urls=config.listen_urls if container.host_network else (),
        ca=config.ca or (_kolla_authority(host, start) if config.cert else ""),
        hazards=tuple(
            replace(hazard, remedy=hazard.advice + recreate) if hazard.refuses and hazard.where == title else hazard
            for hazard in config.hazards
        ),
    )


def config_files(container: Container, start: Start) -> tuple[str, ...]:
    """Return the host's files that configure the member."""
    path = (settings.from_variables(start.variables) | settings.from_flags(start.argv)).get("config-file")
    if not path:
        return start.files
    return *start.files, options.host_path(posixpath.join(start.folder, path), start.paths, container.title)


def _kolla_authority(host: Connection, start: Start) -> str:
    """Return the CA that kolla adds to the container's trust store, in place of a ``trusted-ca-file``.

    kolla-ansible names its own CA root.crt. Among several others none is chosen, and the host's trust store applies.
    """
    if not entrypoint.is_mounted(_KOLLA_AUTHORITIES, start.paths):
        return ""
    directory = Path(options.host_path(_KOLLA_AUTHORITIES, start.paths, ""))
    names = host.call(files.list_dir, directory)
    if "root.crt" in names:
        return str(directory / "root.crt")
    return str(directory / names[0]) if len(names) == 1 else ""
