"""Convert any inventory to one that works in a pod and can be shown in a manifest."""

import contextlib
import getopt
import json
import os
import re
import shlex
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from requorum.base.errors import Refused, UsageError
from requorum.base.shell.shellwords import quote
from requorum.features.backups.stores import aws_config
from requorum.features.fleet.engine import Task
from requorum.features.fleet.jobs import protocol
from requorum.features.fleet.model import key_of
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import commands
from requorum.inventory import backup_section, entries, hooks
from requorum.inventory.backups import StoreSettings, scheme_of
from requorum.inventory.inventory import BACKUPS_ONLY, SCHEMA, Host, Inventory
from requorum.inventory.kubespray import PROXY_OPTION
from requorum.operations.hosts import HostSelection

_MAX_BYTES = 127 << 10
"""Linux limits an environment variable to 128 KiB."""


_Options = list[tuple[str, str]]

_MAX_HOPS = 4
_ROUTE = ("hostname", "port", "user", "hostkeyalias", "proxycommand", "identityfile")
_FLAGS = "1246AaCfGgKkMNnqsTtVvXxYyB:b:c:D:E:e:F:I:i:J:L:l:m:O:o:P:p:Q:R:S:W:w:"
_LOCAL_FLAGS = ("-B", "-b", "-E", "-F", "-I", "-S")
_LOCAL_OPTION = re.compile(
    r".*(file2?|command|provider|env)|(control|bind).*|identityagent|stricthostkeychecking|usekeychain|revokedhostkeys"
)
_RELAYS = ("nc", "ncat", "netcat")
_RELAY_WORD = re.compile(r"-[A-Za-z0-9]+|[\w.%\[\]-]+(:[0-9]+)?")


@dataclass(frozen=True, slots=True, kw_only=True)
class PodInventory:
    """An inventory, and what a pod needs to complete it.

    - ``name``: the cluster's name in the keys of Secrets
    - ``document``: the content of a requorum.yaml. A command that was left out is the name of a key in a Secret.
    - ``keys``: the names of the private keys to try first
    - ``hook_keys``: the keys of ``files_secret`` that a recovery's hooks need
    - ``certificates``: the content of the stores' CA files, by file name
    - ``notes``: what the pod cannot use
    """

    name: str
    document: dict[str, Any] = field(default_factory=dict)
    keys: list[str] = field(default_factory=list)
    hook_keys: list[str] = field(default_factory=list)
    certificates: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)


def encode(task: Task) -> str:
    """Return a task's PodInventory as JSON. Raises UsageError if it is invalid, or Refused if a pod cannot use it."""
    text = json.dumps(asdict(_convert(task)), indent=2)  # one value on each line, so that a change is easy to review
    text = text.replace("$", r"\u0024")  # Kubernetes would expand $(NAME)
    if len(text) > _MAX_BYTES:
        raise _refusal("the inventory and its CA files exceed 127 KiB", "keep only the store's own CA in `ca_file`")
    return text


def _refusal(message: str, remedy: str) -> Refused:
    return Refused(message, code="not-portable", hint=f"{remedy}, or use `--engine local`")


def _convert(task: Task) -> PodInventory:
    cluster, backup = task.cluster, task.operation in ("backup", "archive")
    selected = HostSelection(inventory_path=cluster.inventory, cluster=cluster.select, for_backups=backup).inventory()
    if any(host.etcd.in_helper for host in selected.hosts):
        raise _refusal("a fleet's Jobs cannot reach etcd in a StatefulSet or container", "put it in a fleet of its own")
    name = cluster.name if re.fullmatch("[A-Za-z0-9_-]{1,100}", cluster.name) else key_of(cluster.name)
    inventory, pod = selected.main or selected, PodInventory(name=name, keys=[name])
    declared = selected.after_recovery.hooks if task.operation in ("plan", "recover") else ()
    snapshots = [path for path in selected.snapshots if not path.startswith("/")]
    if len(snapshots) < len(selected.snapshots) and not backup:
        pod.notes.append("a pod cannot read the inventory's local snapshots; `--engine local` uses them")
    needed = {hook.run_on for hook in declared} | {path.partition(":")[0] for path in snapshots}
    hosts = (*inventory.hosts, *(host for host in inventory.workers if host.name in needed))
    if declared or task.operation == "check":
        pod.hook_keys.extend(filter(None, (_secret_key(hook, pod) for hook in selected.after_recovery.hooks)))
    writes = task.operation == "backup" or (backup and bool(inventory.backups.archive))
    document = {
        "schema": SCHEMA,
        "cluster": inventory.cluster,
        BACKUPS_ONLY: inventory.backups_only,
        "tools": not all(host.etcd.supervised for host in selected.hosts) and str(inventory.tools or ""),
        "hosts": {host.name: _host(host, pod) for host in hosts},
        "clusters": {name: entries.deployment(spec) for name, spec in inventory.others.items()},
        "snapshots": snapshots,
        "accepted": entries.accepted(inventory),
        hooks.KEY: [_hook(hook, pod) for hook in declared],
        backup_section.KEY: _backups(inventory, pod, required=writes),
    }
    document = {key: value for key, value in document.items() if value}
    return replace(pod, document=document, keys=[*dict.fromkeys(pod.keys)])


def _host(host: Host, pod: PodInventory) -> dict[str, object]:
    try:
        address = _rewrite_ssh(host.address, pod.keys)
    except ValueError as err:
        raise _refusal(
            f"a pod cannot connect to {host.name}: {err}",
            "give the host an ssh address, with any special options in the `config` key of the ssh Secret",
        ) from err
    return {
        "roles": [*host.roles],
        "address": address.host,
        **entries.connection(replace(host, address=address)),
        "etcd": entries.deployment(host.etcd),
        **({"member": host.member} if host.member else {}),
    }


def _secret_key(hook: hooks.Hook, pod: PodInventory) -> str:
    """Return the key of the Secret that holds a hook's command, if it has arguments. Any of them could be a secret."""
    return "" if re.fullmatch(r"[\w./-]+", " ".join(hook.command)) else f"{pod.name}.hook.{hook.name}"


def _hook(hook: hooks.Hook, pod: PodInventory) -> dict[str, object]:
    if hook.run_on == hooks.LOCAL:
        pod.notes.append(f"hook {hook.name} runs in the pod, with only the image's programs and files")
    return hooks.to_entry(hook) | {"command": _secret_key(hook, pod) or [*hook.command]}


def _backups(inventory: Inventory, pod: PodInventory, *, required: bool) -> dict[str, object]:
    settings = inventory.backups
    if required and settings.problem:  # dropping a bad recipient would turn encryption off
        raise UsageError(settings.problem, hint="correct the inventory's backup settings")
    stores = [_store(store, pod, required=required) for store in settings.stores if not store.url.startswith("/")]
    if required and not stores:
        raise _refusal(
            "the inventory has no S3 or ssh store, and a backup on a pod's own disk would be deleted with the pod",
            f"add s3://BUCKET/PREFIX or HOST:/PATH to `backups.stores` (Ansible: `{backup_section.ANSIBLE_VARIABLE}.stores`)",
        )
    if len(stores) < len(settings.stores):
        pod.notes.append("a pod cannot use the inventory's directory stores; `--engine local` uses them")
    if settings.signing:
        key = f"{protocol.FILES_SECRET}/{pod.name}.signing-key"
        settings = replace(settings, signing=replace(settings.signing, key=key))
    section = backup_section.to_entry(replace(settings, stores=tuple(dict.fromkeys(stores)), heartbeat=()))
    if required and settings.heartbeat:  # a monitor's URL is its credential
        section["heartbeat"] = f"{pod.name}.heartbeat"
    if settings.problem:  # an unknown key keeps the section invalid, without quoting the original value
        section["invalid in the original inventory"] = True
    return section


def _store(store: StoreSettings, pod: PodInventory, *, required: bool) -> StoreSettings:
    """Fill in an S3 store's endpoint and CA. Without this machine's endpoint, a pod would send the backup to AWS."""
    if scheme_of(store.url) != "s3":
        return store
    with contextlib.suppress(aws_config.ConfigError):  # the profile may exist only in the pod
        store = aws_config.with_endpoint(store, aws_config.load(store))
    if not store.ca_file or store.ca_file.startswith(f"{protocol.FILES_SECRET}/"):
        return store
    name = f"ca-{len(pod.certificates) + 1}.pem"
    try:
        pod.certificates[name] = aws_config.read_certificates(store.ca_file) + "\n"
    except aws_config.ConfigError as err:
        if required:
            raise UsageError(err.message, hint=err.advice) from err
        pod.notes.append(f"{store.url}: {err.message}")  # one unusable store must not block a recovery
    return replace(store, ca_file=name)


def _rewrite_ssh(address: Address, keys: list[str]) -> Address:
    """Return an address for use in a pod, and add the file names of its private keys to ``keys``.

    Raises ValueError, whose message holds no secret, if the address cannot work there.
    """
    if address.local:
        raise ValueError("it is local, and a pod reaches hosts only over ssh")
    if address.key:
        keys.append(os.path.basename(address.key))
    options, rest = _parse(address.ssh_args)
    if rest:
        raise ValueError("its ssh arguments include a word that is not an option")
    login = [*([("-l", address.user)] if address.user else []), *([("-p", str(address.port))] if address.port else [])]
    options = [option for option in _inline_config([*login, *options], address.host) if option not in login]
    via = _rewrite_ssh(replace(address.via, local=False), keys) if address.via else None
    return replace(address, key="", ssh_args=tuple(_portable(options, keys)), via=via)


def _parse(words: Sequence[str]) -> tuple[_Options, list[str]]:
    """Return the leading options, and the words that follow them."""
    try:
        return getopt.getopt([*words], _FLAGS)
    except getopt.GetoptError:
        raise ValueError("its ssh arguments are invalid") from None


def _words(flag: str, value: str) -> list[str]:
    return [flag, value] if f"{flag[1]}:" in _FLAGS else [flag]


def _inline_config(options: _Options, host: str) -> _Options:
    """Add the route that a ``-F`` file gives to a host. Without it, an alias could reach another cluster's host."""
    config = dict(options).get("-F", "none")
    if config in ("none", os.devnull):
        return options
    argv = ["ssh", "-G", *(word for option in options if option[0] != "-W" for word in _words(*option)), "--", host]
    try:
        lines = commands.run(argv, seconds=10, env=os.environ).out.splitlines()
    except commands.ProgramError as err:
        raise UsageError(f"ssh cannot read {config}", hint=f"run `ssh -G -F {quote(config)} {quote(host)}`") from err
    route = []
    for name, _, value in (line.partition(" ") for line in lines):
        if name == "proxyjump":  # jump hosts can be aliases too
            *earlier, last = value.split(",")
            jump = ["ssh", "-F", config, *(["-J", ",".join(earlier)] if earlier else []), "-W", "[%h]:%p"]
            route.append(("-o", f"ProxyCommand={shlex.join([*jump, f'ssh://{last}'])}"))
        elif name in _ROUTE:
            route.append(("-o", f"{name}={value}"))
    return [*route, *(option for option in options if not PROXY_OPTION.match("".join(option)))]


def _portable(options: _Options, keys: list[str], hops: int = 0) -> list[str]:
    """Return the options that apply in a pod, for a command that is nested in ``hops`` ProxyCommands."""
    kept = []
    for flag, value in options:
        name, setting = [*re.split(r"[\s=]+", value.strip(), maxsplit=1), ""][:2] if flag == "-o" else ("", value)
        if flag == "-i" or name.lower() == "identityfile":
            keys.append(os.path.basename(setting.strip('"')))
        elif name.lower() == "proxycommand":
            command = _proxy_command(setting.replace("%%", "%") if hops else setting, keys, hops + 1)
            kept += [flag, f"{name}={command.replace('%', '%%') if hops else command}"]  # each ssh expands % once
        elif flag not in _LOCAL_FLAGS and not _LOCAL_OPTION.fullmatch(name.lower()):
            kept += _words(flag, value)
    return kept


def _proxy_command(command: str, keys: list[str], hops: int) -> str:
    """Rewrite a ProxyCommand that runs ssh. Other programs are not in the image, and may be given passwords."""
    if command.lower() == "none":
        return command
    if hops > _MAX_HOPS:
        raise ValueError(f"it is behind more than {_MAX_HOPS} jump hosts")
    program, *words = shlex.split(command.removeprefix("exec ")) or [""]
    if os.path.basename(program) == "ssh" and not re.search("[$`]", command):
        before, rest = _parse(words)
        after, relay = _parse(rest[1:])
        if rest and (not relay or (relay[0] in _RELAYS and all(map(_RELAY_WORD.fullmatch, relay)))):
            options = _inline_config([*before, *after], rest[0])
            return shlex.join(["ssh", *_portable(options, keys, hops), rest[0], *relay])
    raise ValueError("its ProxyCommand is not a plain ssh command")
