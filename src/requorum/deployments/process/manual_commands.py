"""Runbook commands for etcd running as a plain process."""

from collections.abc import Mapping

from requorum.base.shell.shellwords import BACKGROUND, INTO, Line, Syntax, comment, line, literal_pattern
from requorum.deployments.config import MemberConfig
from requorum.deployments.process.values import ProcessDeployment
from requorum.hosts.system import files


def fence_location(deployment: ProcessDeployment) -> str:
    """Return the path of the config file, which the fence replaces."""
    return deployment.config


def fence(deployment: ProcessDeployment, run: str) -> tuple[Line, ...]:
    config = deployment.config
    # In the C locale, pkill sees non-ASCII characters as "?".
    locale = () if config.isascii() else ("env", "LC_ALL=C.UTF-8")
    return (
        line("mv", "-n", config, files.aside_path(deployment.config_file, run)),
        line("echo", "fenced-by-requorum", INTO, config),
        line(*locale, "pkill", "-TERM", "-f", "--", f"-config-file[ =]{literal_pattern(config)}( |$)"),
        line("etcd", "--config-file", config, note="must fail"),
    )


def lift_fence(
    deployment: ProcessDeployment, run: str, changes: Mapping[str, str], _: Mapping[str, str], __: MemberConfig
) -> tuple[Line, ...]:
    config = deployment.config
    return (
        line("cp", files.aside_path(deployment.config_file, run), config),
        *(comment(f"in {config}, set {key}: {value}") for key, value in changes.items()),
    )


def start(deployment: ProcessDeployment) -> tuple[Line, ...]:
    return (line("etcd", "--config-file", deployment.config, Syntax(">>"), deployment.log, Syntax("2>&1"), BACKGROUND),)


def copy_binaries(_: ProcessDeployment, directory: str, version: str) -> tuple[Line, ...]:
    return (
        line("mkdir", directory),
        line("cp", "etcd", "etcdctl", f"{directory}/", note=f"version {version}"),
    )
