"""The few settings of the operator's ansible.cfg that change what an inventory says.

Ansible takes the first file of ``$ANSIBLE_CONFIG``, ``./ansible.cfg``, ``~/.ansible.cfg`` and ``/etc/ansible/ansible.cfg``,
and each variable ``ANSIBLE_…`` before the file. Kubespray's own file matters: it lets folders be read without their
``.ini`` files. Where nothing is set they are read, as by ansible-core 2.19 (2.16 left them out).
"""

import configparser
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from requorum.errors import UsageError
from requorum.hosts import files
from requorum.inventory import owners

NEVER_READ = r"^\.|^host_vars$|^group_vars$|^vars_plugins$"
WAYS = {
    "ansible_user": ("ANSIBLE_REMOTE_USER", "defaults", "remote_user"),
    "ansible_port": ("ANSIBLE_REMOTE_PORT", "defaults", "remote_port"),
    "ansible_private_key_file": ("ANSIBLE_PRIVATE_KEY_FILE", "defaults", "private_key_file"),
    "ansible_ssh_args": ("ANSIBLE_SSH_ARGS", "ssh_connection", "ssh_args"),
    "ansible_ssh_common_args": ("ANSIBLE_SSH_COMMON_ARGS", "ssh_connection", "ssh_common_args"),
    "ansible_ssh_extra_args": ("ANSIBLE_SSH_EXTRA_ARGS", "ssh_connection", "ssh_extra_args"),
}
"""How hosts are reached where their own variables do not say it: by variable, what is asked instead."""
FORGETS = re.compile(r"""-o\s*(["']?)UserKnownHostsFile[ =]/dev/null\1(?=\s|$)""", re.IGNORECASE)
"""Kubespray's own ansible.cfg has it: no host key is ever known then, so that each connection is refused or unchecked."""
IGNORED_ENDINGS = (".pyc", ".pyo", ".swp", ".bak", "~", ".rpm", ".md", ".txt", ".rst", ".orig", ".cfg", ".retry")


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """``ignored`` is searched for in the names of the files of an inventory folder; ``ways`` is what the variables in
    :data:`WAYS` are where nobody sets them, and ``note`` why a file does not say that."""

    ignored: re.Pattern[str] = re.compile(
        "|".join([NEVER_READ, *(re.escape(ending) + "$" for ending in IGNORED_ENDINGS)])
    )
    merge: bool = False
    safe_names: bool = False
    ways: Mapping[str, str] = field(default_factory=dict)
    note: str = ""


def load(env: Mapping[str, str], cwd: Path) -> Settings:
    """The settings in force; raises UsageError for a file that cannot be read."""
    config = configparser.ConfigParser(inline_comment_prefixes=(";",), interpolation=None, strict=False)
    path = _file(env, cwd)
    try:
        if path is not None:
            config.read_string(files.read_file(path).decode())
    except (OSError, ValueError, configparser.Error) as err:
        raise UsageError(f"{path}: cannot be read: {' '.join(str(err).split())[:200]}") from err

    def get(variable: str, *places: tuple[str, str]) -> str:
        values = [config.get(section, key, fallback="") for section, key in places]
        return env.get(variable) or next((value for value in reversed(values) if value), "")

    ways, note = _ways(env, config, path, named=bool(env.get("ANSIBLE_CONFIG")))
    endings = get(
        "ANSIBLE_INVENTORY_IGNORE", ("defaults", "inventory_ignore_extensions"), ("inventory", "ignore_extensions")
    )
    patterns = get(
        "ANSIBLE_INVENTORY_IGNORE_REGEX", ("defaults", "inventory_ignore_patterns"), ("inventory", "ignore_patterns")
    )
    ignored = [NEVER_READ, *_list(patterns)]
    ignored += [re.escape(ending) + "$" for ending in _list(endings) or IGNORED_ENDINGS]
    try:
        return Settings(
            ignored=re.compile("|".join(ignored)),
            merge=get("ANSIBLE_HASH_BEHAVIOUR", ("defaults", "hash_behaviour")) == "merge",
            safe_names=get("ANSIBLE_TRANSFORM_INVALID_GROUP_CHARS", ("defaults", "force_valid_group_names"))
            in ("always", "silently"),
            ways=ways,
            note=note,
        )
    except re.error as err:
        raise UsageError(f"{path}: a pattern of files to ignore is no regular expression: {err}") from err


def _ways(
    env: Mapping[str, str], config: configparser.ConfigParser, path: Path | None, *, named: bool
) -> tuple[dict[str, str], str]:
    """How hosts are reached, by variable; and why the file says nothing of it: ssh runs what its arguments name, so somebody else
    must not have written them."""
    why = owners.why_not_own(path) if path is not None and not named else ""
    told = {name: "" if why else config.get(*place, fallback="").strip() for name, (_, *place) in WAYS.items()}
    passed_over = why and any(config.get(*place, fallback="").strip() for _, *place in WAYS.values())
    if path is not None and (key := told["ansible_private_key_file"]):
        told["ansible_private_key_file"] = str(path.parent / Path(key).expanduser())
    found = {name: env.get(variable, "").strip() or told[name] for name, (variable, *_) in WAYS.items()}
    found["ansible_ssh_args"] = FORGETS.sub("", found["ansible_ssh_args"]).strip()
    note = f"how {path} says that hosts are reached does not count: {why}" if passed_over else ""
    return {name: value for name, value in found.items() if value}, note


def _list(text: str) -> list[str]:
    return [word.strip() for word in text.split(",") if word.strip()]


def _file(env: Mapping[str, str], cwd: Path) -> Path | None:
    named = env.get("ANSIBLE_CONFIG", "")
    places = [Path(named).expanduser()] if named and "\0" not in named else []
    if named and places[0].is_dir():
        places = [places[0] / "ansible.cfg"]
    if not _writable_by_all(cwd):
        places.append(cwd / "ansible.cfg")
    if env.get("HOME"):
        places.append(Path(env["HOME"]) / ".ansible.cfg")
    places.append(Path("/etc/ansible/ansible.cfg"))
    return next((path for path in places if path.is_file() and os.access(path, os.R_OK)), None)


def _writable_by_all(folder: Path) -> bool:
    """Ansible takes no settings from a folder where anybody could have put them."""
    try:
        return bool(folder.stat().st_mode & 0o002)
    except OSError:
        return True
