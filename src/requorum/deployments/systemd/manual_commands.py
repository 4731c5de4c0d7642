"""Runbook commands for etcd running as a systemd unit."""

import re
from collections.abc import Mapping
from pathlib import Path

from requorum.base.shell.shellwords import INTO, THEN, Line, comment, line, operands
from requorum.deployments.config import MemberConfig
from requorum.deployments.settings import variable_name
from requorum.deployments.systemd.editing import ANCHORS
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.hosts.system import files

RELOAD = ("systemctl", "daemon-reload")


def systemctl(verb: str, *units: str) -> list[str]:
    """Return the argv for ``systemctl VERB UNIT...``."""
    return ["systemctl", verb, *operands(*units)]


def fence_location(deployment: SystemdDeployment) -> str:
    """Return the path of the drop-in that prevents the member's unit from starting."""
    return fence_drop_in(deployment.unit)


def fence_drop_in(unit: str, run: str = "") -> str:
    """Return the path of the systemd drop-in that fences a unit.

    If several clusters share the unit, pass ``run`` so that each run gets its own drop-in.
    """
    return f"/etc/systemd/system/{unit}.d/90-requorum-fence{f'-{run}' if run else ''}.conf"


def fence(deployment: SystemdDeployment, _: str) -> tuple[Line, ...]:
    path, unit = fence_location(deployment), deployment.unit
    return (
        line("mkdir", "-p", Path(path).parent),
        line("printf", r"[Unit]\nConditionPathExists=!%s\n", path, INTO, path),
        line(*RELOAD, THEN, *systemctl("stop", unit)),
        line(*systemctl("start", unit), THEN, *systemctl("is-active", unit), note="must print inactive"),
    )


def lift_fence(
    deployment: SystemdDeployment,
    run: str,
    changes: Mapping[str, str],
    temporary: Mapping[str, str],
    config: MemberConfig,
) -> tuple[Line, ...]:
    """Return the commands that change the settings in the config file, env file or unit, and then lift the fence."""
    if deployment.config:
        file = deployment.config
        lines = [line("cp", "-a", file, files.aside_path(Path(file), run))]
        lines += [comment(f"in {file}, set {key}: {value}") for key, value in changes.items()]
    else:
        defined = {setting.name: setting for setting in config.settings}
        lines, copied = [], set()
        for key, value in changes.items():
            setting = next((defined[name] for name in (key, *ANCHORS) if name in defined), None)
            place = setting.where if setting else (deployment.env_files or (deployment.unit,))[-1]
            file = re.sub(r":\d+( \(\w+\))?$", "", place)
            if file.startswith("/") and file not in copied:
                lines.append(line("cp", "-a", file, files.aside_path(Path(file), run)))
                copied.add(file)
            is_flag = setting and setting.by == "flag"
            lines.append(
                comment(
                    f"in {place}, set --{key}={value}" if is_flag else f"in {file}, set {variable_name(key)}={value}"
                )
            )
    lines += [
        comment(f"for the first start only, set {variable_name(key)}={value}") for key, value in temporary.items()
    ]
    return (*lines, line("rm", fence_location(deployment), THEN, *RELOAD))


def start(deployment: SystemdDeployment) -> tuple[Line, ...]:
    unit = deployment.unit
    return (line(*systemctl("reset-failed", unit), THEN, "systemctl", "start", "--no-block", *operands(unit)),)


def copy_binaries(_: SystemdDeployment, directory: str, version: str) -> tuple[Line, ...]:
    return (
        line("mkdir", directory),
        line("cp", "etcd", "etcdctl", f"{directory}/", note=f"version {version}"),
    )
