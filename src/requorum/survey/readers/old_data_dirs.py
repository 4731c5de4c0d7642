"""Find the data dirs in a host's current and earlier etcd configuration. Runs on the hosts.

The search covers env files, units, manifests and their backups, such as ``etcd.env.bak``, ``etcd.env.2024-01-01~`` and
``etcd.yaml.requorum-RUN``.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence

MAX_FILES = 60
MAX_BYTES = 1 << 20
UNIT_DIRECTORIES = ("/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system")
MANIFEST_DIRECTORIES = ("/etc/kubernetes/manifests", "/etc/kubernetes/manifests.requorum", "/etc/kubernetes")
_DATA_DIR_SETTING = re.compile(
    rb"""(?:ETCD_DATA_DIR\s*[=:]|data-dir["']?\s*[=:]|--data-dir\s)\s*["']?(/[^\s"',;#]+)"""
    rb"""|path["']?\s*:\s*["']?(/[^\s"',;#]*etcd[^\s"',;#]*)"""
)


def find(configs: Sequence[str], units: bool) -> dict[str, str]:
    """Map each path that looks like a data dir to the configuration file that mentions it.

    With ``units``, search the host's etcd units and manifests as well as ``configs``.
    """
    sources: dict[str, str] = {}
    for file in _config_files(configs, units)[:MAX_FILES]:
        for path in _paths_in(file):
            sources.setdefault(os.path.normpath(path), file)
    return sources


def _config_files(configs: Sequence[str], units: bool) -> list[str]:
    """Return the paths of etcd's configuration files and of backups next to them, such as ``etcd.env.bak``."""
    paths = []
    for config in configs:
        directory, name = os.path.split(config)
        paths += [os.path.join(directory, path) for path in _names_in(directory) if path.lstrip(".").startswith(name)]
    for directory in (*UNIT_DIRECTORIES, *MANIFEST_DIRECTORIES) if units else ():
        paths += [os.path.join(directory, path) for path in _names_in(directory) if path.startswith("etcd")]
    for path in list(paths):
        if os.path.isdir(path):
            paths += [os.path.join(path, name) for name in _names_in(path)]
    return [path for path in dict.fromkeys(paths) if os.path.isfile(path)]


def _names_in(directory: str) -> list[str]:
    try:
        return sorted(os.listdir(directory))
    except OSError:
        return []


def _paths_in(file: str) -> list[str]:
    try:
        with open(file, "rb") as stream:
            return [
                os.fsdecode(data_dir or volume_path)
                for data_dir, volume_path in _DATA_DIR_SETTING.findall(stream.read(MAX_BYTES))
            ]
    except OSError:
        return []
