"""Print how the real Ansible reads many inventories or config files, in one process because Ansible starts slowly.

Usage: ``oracle.py inventory|config``, with a JSON list of argument lists on stdin. A rejected input gives null.
"""

import json
import os
import sys

import yaml
from ansible import constants
from ansible.config.manager import ConfigManager, resolve_path
from ansible.errors import AnsibleError
from ansible.inventory.manager import InventoryManager
from ansible.parsing.dataloader import DataLoader
from ansible.plugins.connection import ssh
from ansible.plugins.loader import init_plugin_loader
from ansible.vars.manager import VariableManager

SSH_OPTIONS = {
    "ansible_user": "remote_user",
    "ansible_port": "port",
    "ansible_private_key_file": "private_key_file",
    "ansible_ssh_args": "ssh_args",
    "ansible_ssh_common_args": "ssh_common_args",
    "ansible_ssh_extra_args": "ssh_extra_args",
}


def inventory(path):
    loader = DataLoader()
    loader.set_basedir(constants.PLAYBOOK_DIR or os.getcwd())
    manager = InventoryManager(loader, [path])
    variables = VariableManager(loader, manager)
    return {
        name: [
            sorted(group.name for group in host.get_groups() if group.name != "all"),
            {
                key: value
                for key, value in variables.get_vars(host=host, include_hostvars=False, stage="all").items()
                if key not in constants.INTERNAL_STATIC_VARS
            },
        ]
        for name, host in manager.hosts.items()
    }


def config(path, env):
    os.environ.update(env)
    try:
        ssh_variables = {}
        for variable, option in SSH_OPTIONS.items():
            value, origin = CONFIG.get_config_value_and_origin(option, path, "connection", "ssh")
            if value and option == "private_key_file":
                value = resolve_path(value, path if origin == path else None)
            if origin != "default" and str(value).strip():
                ssh_variables[variable] = str(value).strip()
        return {
            "ways": ssh_variables,
            "merge": CONFIG.get_config_value("DEFAULT_HASH_BEHAVIOUR", path) == "merge",
            "safe_names": CONFIG.get_config_value("TRANSFORM_INVALID_GROUP_CHARS", path) in ("always", "silently"),
            "vars_extensions": CONFIG.get_config_value("YAML_FILENAME_EXTENSIONS", path),
        }
    finally:
        for name in env:
            del os.environ[name]


def attempt(read, arguments):
    try:
        return read(*arguments)
    except AnsibleError:
        return None


def printable(value):
    return value.decode() if isinstance(value, bytes) else value.isoformat()


init_plugin_loader()
CONFIG = ConfigManager()
CONFIG.initialize_plugin_configuration_definitions("connection", "ssh", yaml.safe_load(ssh.DOCUMENTATION)["options"])
READ = {"inventory": inventory, "config": config}[sys.argv[1]]
print(json.dumps([attempt(READ, arguments) for arguments in json.load(sys.stdin)], default=printable))
