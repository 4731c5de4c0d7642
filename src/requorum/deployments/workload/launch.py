"""Work out how a pod or container starts etcd, and how to start the same etcd in its helper."""

import os
import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from requorum.deployments import command, configfile, flagnames, hazards, hostfile, podvariables, settings
from requorum.deployments.config import Hazard, MemberConfig
from requorum.deployments.workload import bitnami
from requorum.errors import RequorumError
from requorum.hosts.system import files, helper, net
from requorum.hosts.workloads.base import Description, Obstacle
from requorum.hosts.workloads.connection import HelperConnection

FIRST_START_ONLY = ("initial-cluster", "initial-cluster-state", "initial-cluster-token")
_LISTENERS = ("listen-client-urls", "listen-client-http-urls", "listen-peer-urls", "listen-metrics-urls")
_LOOPBACK = ("localhost", "127.0.0.1", "::1")
_COPY_HINT = "copy the data dirs to this machine, and run `requorum survey DIR…`"


UNKNOWN = "\0"
"""Stands for text that only running the script would give."""
_PIECE = re.compile(
    r"""'(?P<literal>[^']*)'|\\(?P<escaped>.)|(?P<quote>")|\$\{(?P<braced>\w+)\}|\$(?P<name>[A-Za-z_]\w*)"""
    r"|(?P<hostname>\$\(hostname(?: -s)?\)|`hostname`)|(?P<other>\$\((?:[^()]|\([^()]*\))*\)|\$\{[^}]*\}|`[^`]*`|\$[\d@*?$])"
    r"|(?P<comment>(?<![^\s;])#[^\n]*)|(?P<plain>.)",
    re.DOTALL,
)
_ASSIGNMENT = re.compile(r"([A-Za-z_]\w*)=(.*)", re.DOTALL)
_PREFIXES = {"exec", "export", "env", "then", "else", "do", "{"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Launch:
    """etcd's command line and variables. With a ``config_file``, etcd ignores both."""

    description: Description
    argv: tuple[str, ...]
    variables: Mapping[str, str] = field(repr=False)
    scripted: bool
    config_file: str
    raw_config: bytes = field(repr=False)
    values: Mapping[str, Any] = field(repr=False)


def read(host: HelperConnection) -> Launch:
    """Return how the member starts. Raises RequorumError if that is unclear, or if its data is on no volume."""
    description, variables = host.describe(), host.variables()
    words, label, folder = list(description.command), description.label, description.folder
    if description.expands:
        words = [podvariables.Variables(path=label, values=variables).expand(word, label) for word in words]
        folder = host.call(files.read_file, Path(helper.STATE, "cwd")).decode(errors="replace").strip()
    if scripted := bitnami.is_started_by_script(words, variables, [*description.volumes]):
        argv, variables = ["etcd"], bitnami.with_script_variables(host, variables)
    else:
        argv, variables = _etcd_command(words, variables, label)
    values: dict[str, Any] = settings.from_variables(variables) | settings.from_flags(argv)
    if unknown := [name for name, value in values.items() if UNKNOWN in value and name in flagnames.KNOWN]:
        if needed := [name for name in unknown if name not in FIRST_START_ONLY]:
            hint = f"set it with a flag or variable that needs no script, or {_COPY_HINT}"
            raise RequorumError(f"{label}: only running its script would tell the value of {needed[0]}", hint=hint)
        argv = [word for word in argv if UNKNOWN not in word]
        variables = {name: value for name, value in variables.items() if UNKNOWN not in value}
        values = {name: value for name, value in values.items() if name not in unknown}
    raw = b""
    if config_file := values.get("config-file", ""):
        config_file = os.path.join(folder, config_file)
        try:
            raw = hostfile.read(host, config_file)
        except OSError as err:
            text = (
                f"{label}: cannot read {config_file}, which must be on a ConfigMap or a lasting volume: {err.strerror}"
            )
            raise RequorumError(text, hint=_COPY_HINT) from err
        values = settings.from_yaml(raw, config_file)
    values = settings.resolve_directories(values, folder, label)
    for directory in filter(None, (values["data-dir"], values.get("wal-dir"))):
        mounts = [mount for mount in description.volumes if f"{directory}/".startswith(f"{mount}/")]
        if not mounts or not description.volumes[max(mounts, key=len)]:
            hint = f"do not remove the pod or container, because its data would go with it; {_COPY_HINT}"
            raise RequorumError(f"{label}: {directory} is not on a lasting volume, so no helper can read it", hint=hint)
    return Launch(
        description=description,
        argv=tuple(argv),
        variables=variables,
        scripted=scripted,
        config_file=config_file,
        raw_config=raw,
        values=values | {"data-dir": os.path.normpath(values["data-dir"])},
    )


def _etcd_command(words: list[str], variables: dict[str, str], label: str) -> tuple[list[str], dict[str, str]]:
    if not words or words[0].startswith("-"):  # the image's entry point is etcd
        return ["etcd", *words], variables
    try:
        if os.path.basename(words[0]) in command.SHELLS:
            options = [number for number, word in enumerate(words[:-1]) if word.startswith("-") and "c" in word]
            return etcd_command_in_script(words[options[0] + 1] if options else "", variables, label)
        parsed = command.parse(words, label)
    except RequorumError as err:
        err.hint = _COPY_HINT
        raise
    return [*parsed.argv], {**variables, **parsed.environment}


def member_config(host: HelperConnection, launch: Launch) -> MemberConfig:
    """Return the member's configuration, with a client URL that reaches it from its helper."""
    description, label = launch.description, launch.description.label
    config = settings.member_config(launch.values, launch.config_file or label)
    if launch.config_file:
        made = hazards.from_config_file(hostfile.decode(launch.raw_config), launch.config_file)
    else:
        variables = {
            name: value for name, value in launch.variables.items() if settings.flag_name(name) in flagnames.KNOWN
        }
        made = hazards.from_environment(variables, {}, label)
        made += [hazards.from_flag(flag, label) for flag in settings.parse_flags(launch.argv)]
    config = hazards.with_hazards(config, made)
    found = (
        [*bitnami.hazards(host, launch.variables, label, stop_hook=description.stop_hook)] if launch.scripted else []
    )
    if description.deletes_claims:
        effect, remedy = "scaling it down deletes the members' volumes", "set it to Retain"
        setting = "persistentVolumeClaimRetentionPolicy.whenScaled: Delete"
        found.append(
            Hazard(kind="claims-deleted", setting=setting, where=label, effect=effect, remedy=remedy, level="warning")
        )
    return replace(
        config,
        endpoint=_own_endpoint(config, description),
        listen_peer_urls=(),  # they may name the helper's address
        listen_urls=(),
        hazards=(*config.hazards, *found),
    )


def _is_own(name: str | None, description: Description) -> bool:
    return name in description.fixed_addresses or (name or "").partition(".svc.")[0] in description.names


def _own_endpoint(config: MemberConfig, description: Description) -> str:
    """An advertised URL may have a loopback address, a Service for all members, or an address that changes."""
    url = urlsplit(config.endpoint)
    if _is_own(url.hostname, description) or not description.address:
        return config.endpoint
    peers = [name for name in (urlsplit(peer).hostname for peer in config.peer_urls) if _is_own(name, description)]
    return f"{url.scheme}://{next(iter(peers), description.names[0])}:{url.port or 2379}"


def obstacles(launch: Launch) -> Iterator[Obstacle]:
    """Yield the URLs at which the member would be out of reach while its etcd runs in the helper."""
    description = launch.description
    config, is_pod = settings.member_config(launch.values, description.label), description.expands
    peer = urlsplit(config.peer_urls[0]).hostname or ""
    if not description.address or _is_own(peer, description):
        return
    # A Service of a pod's own follows its labels to the helper. A pod's address and a published port do not.
    if "," in config.initial_cluster and not (is_pod and net.host_names(config.peer_urls)):
        kind = "pod's" if is_pod else "container's"
        text = f"the peer URL of {config.name} is not its {kind} name or static address, so its helper cannot take it"
        yield Obstacle(text, _COPY_HINT)
    elif config.endpoint.startswith("https") and not _is_own(urlsplit(config.endpoint).hostname, description):
        text = f"{config.name} uses TLS, and none of its URLs has a name of its own by which its helper could reach it"
        yield Obstacle(text, f"advertise a client URL with {description.names[0]}, which its certificate must cover")


def in_helper(host: HelperConnection, launch: Launch, changes: Mapping[str, str]) -> tuple[list[str], dict[str, str]]:
    """Return the arguments and variables that start the member in its helper, past the fence and with ``changes``."""
    changes = {**changes, "data-dir": host.call(helper.link_data_dir, launch.values["data-dir"])}
    if launch.values.get("wal-dir"):
        changes["wal-dir"] = launch.values["wal-dir"]
    for name in _LISTENERS if launch.description.address else ():
        if urls := launch.values.get(name):
            changes[name] = ",".join(dict.fromkeys(map(_on_any_address, str(urls).split(","))))
    if launch.config_file:
        path = Path(helper.STATE, "etcd.yaml")
        host.call(files.write_durably, path, configfile.edit(launch.raw_config, changes, launch.config_file))
        return ["--config-file", str(path)], {}
    flags = settings.from_flags(launch.argv)
    changes["log-outputs"] = "stderr"
    variables = {name: value for name, value in launch.variables.items() if settings.flag_name(name) in flagnames.KNOWN}
    variables |= {settings.variable_name(name): value for name, value in changes.items() if name not in flags}
    return settings.with_flags(launch.argv, changes)[1:], variables


def _on_any_address(text: str) -> str:
    """A listener for the member's own address must also work at the helper's."""
    url = urlsplit(text.strip())
    if url.hostname in _LOOPBACK or not url.scheme.startswith("http"):
        return text
    return f"{url.scheme}://0.0.0.0:{url.port}"


def etcd_command_in_script(script: str, variables: Mapping[str, str], label: str) -> tuple[list[str], dict[str, str]]:
    """Return etcd's arguments, and the variables at its start. Raises RequorumError if the script has no etcd.

    The conditions are not evaluated. If the script starts etcd in several places, or gives a variable several values,
    whatever differs is :data:`UNKNOWN`.
    """
    known, assigned, starts = dict(variables), set[str](), []
    for words in _commands(script.replace("\\\n", ""), known):
        while words and (words[0] in _PREFIXES or _ASSIGNMENT.fullmatch(words[0])):
            if match := _ASSIGNMENT.fullmatch(words.pop(0)):
                known[match[1]] = UNKNOWN if match[1] in assigned and known[match[1]] != match[2] else match[2]
                assigned.add(match[1])
        if words[:1] in (["source"], ["."]):
            raise RequorumError(f"{label}: its script reads {shlex.join(words[1:])}, which may set etcd's variables")
        if words and os.path.basename(words[0]) == "etcd" and "--version" not in words:
            starts.append(words)
    if not starts:
        raise RequorumError(f"{label}: its script does not start etcd directly")
    return _common(starts), known


def _commands(script: str, variables: Mapping[str, str]) -> Iterator[list[str]]:
    """Yield the words of each simple command. ``variables`` is read as the commands are consumed."""
    words: list[str] = []
    word, quoted, position = None, False, 0
    while position <= len(script):
        match = _PIECE.match(f"{script}\n", position)
        assert match
        kind, text, position = match.lastgroup, match[match.lastgroup or 0], match.end()
        if quoted and kind in ("literal", "comment"):
            kind, text, position = "plain", match[0][0], match.start() + 1
        if kind == "quote":
            word, quoted = word or "", not quoted
        elif kind in ("braced", "name", "hostname"):
            word = (word or "") + variables.get("HOSTNAME" if kind == "hostname" else text, UNKNOWN)
        elif kind == "plain" and not quoted and (text.isspace() or text in ";&|<>"):
            words, word = words if word is None else [*words, word], None
            if text in "\n;&|<>":
                yield words[:-1] if text == ">" and words[-1:] == ["2"] else words
                words = []
        elif kind != "comment":
            word = (word or "") + (UNKNOWN if kind == "other" else text)


def _common(starts: list[list[str]]) -> list[str]:
    flags = [settings.from_flags(argv) for argv in starts]
    values = {name: {found.get(name) for found in flags} for found in flags for name in found}
    return ["etcd", *(f"--{name}={found.pop() if len(found) == 1 else UNKNOWN}" for name, found in values.items())]
