"""Runbook commands for etcd in a container that a systemd unit starts."""

import os
from collections.abc import Mapping

from requorum.base.shell.shellwords import THEN, Line, line, operands
from requorum.deployments.config import MemberConfig
from requorum.deployments.container.values import ContainerDeployment
from requorum.deployments.systemd import manual_commands as systemd


def fence_location(deployment: ContainerDeployment) -> str:
    """Return the path of the drop-in that prevents the container's unit from starting."""
    return systemd.fence_location(deployment.service)


def fence(deployment: ContainerDeployment, run: str) -> tuple[Line, ...]:
    return (*systemd.fence(deployment.service, run), *_remove_container(deployment))


def _remove_container(deployment: ContainerDeployment) -> tuple[Line, ...]:
    name = deployment.run.last("name")
    note = "otherwise the engine may restart the container"
    return (line(*_engine_argv(deployment), "rm", "--force", *operands(name), note=note),) if name else ()


def lift_fence(
    deployment: ContainerDeployment,
    run: str,
    changes: Mapping[str, str],
    temporary: Mapping[str, str],
    config: MemberConfig,
) -> tuple[Line, ...]:
    """Return the commands that change the settings and lift the fence of the container's unit."""
    return systemd.lift_fence(deployment.service, run, changes, temporary, config)


def start(deployment: ContainerDeployment) -> tuple[Line, ...]:
    return (*_remove_container(deployment), *systemd.start(deployment.service))


def copy_binaries(deployment: ContainerDeployment, directory: str, _: str) -> tuple[Line, ...]:
    engine = _engine_argv(deployment)
    return (
        line(
            "mkdir", directory, THEN, *engine, "create", "--name", "requorum-copy", *operands(deployment.image, "none")
        ),
        *(
            line(*engine, "cp", f"requorum-copy:/usr/local/bin/{name}", f"{directory}/", note=note)
            for name, note in (("etcd", ""), ("etcdctl", ""), ("etcdutl", "ignore the error if the image has none"))
        ),
        line(*engine, "rm", "requorum-copy"),
    )


def _engine_argv(deployment: ContainerDeployment) -> list[str]:
    first, *rest = deployment.run.engine
    return [os.path.basename(first), *rest]
