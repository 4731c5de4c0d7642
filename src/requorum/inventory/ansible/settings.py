"""The Ansible settings that control inventory parsing and host connections.

The defaults follow ansible-core 2.19, so ``.ini`` files in an inventory directory are read. Ansible skips those files
in version 2.16, or with Kubespray's ansible.cfg.
"""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.inventory import owners
from requorum.inventory.ansible import config_file
from requorum.inventory.ansible.config_file import Config

ALWAYS_IGNORED = r"^\.|^host_vars$|^group_vars$|^vars_plugins$"
NULL_KNOWN_HOSTS = re.compile(r"""-o\s*(["']?)UserKnownHostsFile[ =]/dev/null\1(?=\s|$)""", re.IGNORECASE)
"""A pattern for the ssh option ``UserKnownHostsFile=/dev/null``, which Kubespray's ansible.cfg sets.

requorum removes this option, because it prevents ssh from verifying host keys.
"""
IGNORED_SUFFIXES = (".pyc", ".pyo", ".swp", ".bak", "~", ".rpm", ".md", ".txt", ".rst", ".orig", ".cfg", ".retry")
_YAML_EXTENSIONS = (".yml", ".yaml", ".json")
_PRECEDENCE = (
    "all_inventory",
    "groups_inventory",
    "all_plugins_inventory",
    "all_plugins_play",
    "groups_plugins_inventory",
    "groups_plugins_play",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The effective Ansible settings, from environment variables, ``ansible.cfg`` and the defaults."""

    ignored: re.Pattern[str]
    """A pattern for the file names to skip in an inventory directory."""
    merge: bool
    safe_names: bool
    precedence: tuple[str, ...]
    inventory_extensions: tuple[str, ...]
    vars_extensions: tuple[str, ...]
    playbook_dir: Path
    inventory_plugins: tuple[str, ...]
    """The enabled inventory plugins, or an empty tuple if Ansible's default list applies."""
    custom_plugins: bool
    ways: Mapping[str, str]
    """Defaults for connection variables such as ``ansible_user``."""
    note: str
    """The reason why the connection settings in ``ansible.cfg`` are ignored, or an empty string."""


def load(env: Mapping[str, str], cwd: Path) -> Settings:
    """Return the effective Ansible settings. Raises UsageError for values that Ansible would reject."""
    config = config_file.load(env, cwd)
    # ssh arguments can run commands, so do not take them from an auto-discovered file that other users can write.
    untrusted_reason = (
        owners.distrust_reason(config.path)
        if config.path and config.path != config_file.path_from_env(env, cwd)
        else ""
    )
    trusted = replace(config, parser=None) if untrusted_reason else config
    defaults = _connection_defaults(trusted)
    hash_behavior = config.choice("ANSIBLE_HASH_BEHAVIOUR", "defaults.hash_behaviour", known=("replace", "merge"))
    rename = config.choice(
        "ANSIBLE_TRANSFORM_INVALID_GROUP_CHARS",
        "defaults.force_valid_group_names",
        known=("never", "ignore", "always", "silently"),
    )
    precedence = config.words("ANSIBLE_PRECEDENCE", "defaults.precedence", default=_PRECEDENCE)
    plugins = config.words("ANSIBLE_INVENTORY_ENABLED", "inventory.enable_plugins")
    vars_plugins = config.words(
        "ANSIBLE_VARS_ENABLED", "ANSIBLE_VARS_PLUGINS", "defaults.vars_plugins_enabled", "defaults.vars_plugins"
    )
    home = config.file("ANSIBLE_HOME", "defaults.home") or os.path.expanduser("~/.ansible")
    installed = any(os.path.isdir(f"{root}/plugins/vars") for root in (home, "/usr/share/ansible"))
    return Settings(
        ignored=_ignore_pattern(config),
        merge=hash_behavior == "merge",
        safe_names=rename in ("always", "silently"),
        precedence=tuple(entry for entry in precedence if entry in _PRECEDENCE),
        inventory_extensions=config.words(
            "ANSIBLE_INVENTORY_PLUGIN_EXTS",
            "ANSIBLE_YAML_FILENAME_EXT",
            "inventory_plugin_yaml.yaml_valid_extensions",
            "defaults.yaml_valid_extensions",
            default=_YAML_EXTENSIONS,
        ),
        vars_extensions=config.words(
            "ANSIBLE_YAML_FILENAME_EXT", "defaults.yaml_valid_extensions", default=_YAML_EXTENSIONS
        ),
        playbook_dir=Path(trusted.file("ANSIBLE_PLAYBOOK_DIR", "defaults.playbook_dir") or cwd),
        inventory_plugins=plugins,
        custom_plugins=bool(plugins or vars_plugins or installed),
        ways=defaults,
        note=f"the connection settings in {config.path} are ignored: {untrusted_reason}"
        if defaults != _connection_defaults(config)
        else "",
    )


def _ignore_pattern(config: Config) -> re.Pattern[str]:
    names = ("ANSIBLE_INVENTORY_IGNORE_REGEX", "inventory.ignore_patterns", "defaults.inventory_ignore_patterns")
    suffixes = config.words(
        "ANSIBLE_INVENTORY_IGNORE",
        "inventory.ignore_extensions",
        "defaults.inventory_ignore_extensions",
        default=IGNORED_SUFFIXES,
    )
    try:
        return re.compile(
            "|".join([ALWAYS_IGNORED, *config.words(*names), *(re.escape(suffix) + "$" for suffix in suffixes)])
        )
    except (re.error, RecursionError, OverflowError) as err:
        raise config.invalid(names, "a list of regular expressions") from err


def _connection_defaults(config: Config) -> dict[str, str]:
    python = config.text("ANSIBLE_PYTHON_INTERPRETER", "defaults.interpreter_python")
    defaults = {
        "ansible_user": config.text("ANSIBLE_REMOTE_USER", "defaults.remote_user"),
        "ansible_port": config.integer("ANSIBLE_REMOTE_PORT", "defaults.remote_port"),
        "ansible_private_key_file": config.file("ANSIBLE_PRIVATE_KEY_FILE", "defaults.private_key_file"),
        "ansible_python_interpreter": "" if python.startswith("auto") else python,
        "ansible_ssh_args": NULL_KNOWN_HOSTS.sub("", config.text("ANSIBLE_SSH_ARGS", "ssh_connection.ssh_args")),
        "ansible_ssh_common_args": config.text("ANSIBLE_SSH_COMMON_ARGS", "ssh_connection.ssh_common_args"),
        "ansible_ssh_extra_args": config.text("ANSIBLE_SSH_EXTRA_ARGS", "ssh_connection.ssh_extra_args"),
    }
    return {name: value.strip() for name, value in defaults.items() if value.strip()}
