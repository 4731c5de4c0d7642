"""Derive a member's configuration from its pod or container: the URLs that work, and the hazards."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Literal
from urllib.parse import SplitResult, urlsplit

from requorum.deployments import flagnames, hazards, hostfile, name_resolution, settings
from requorum.deployments.config import Hazard, MemberConfig
from requorum.deployments.workload import bitnami, stop_hooks
from requorum.deployments.workload.launch import COPY_HINT, Launch, find_missing
from requorum.hosts.system import files, helper, net, ownership
from requorum.hosts.workloads.base import Description, Obstacle
from requorum.hosts.workloads.connection import HelperConnection

_CLIENT_PORT = 2379
_MAX_CERTIFICATE_BYTES = 1 << 20


def read(host: HelperConnection, launch: Launch) -> MemberConfig:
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
    config = replace(hazards.with_hazards(config, made), peer_urls=_peer_urls(config, description))
    return replace(
        config,
        endpoint=_endpoint(host, config, launch),
        listen_peer_urls=(),  # they may name the helper's address
        listen_urls=(),
        hazards=(*config.hazards, *_hazards(host, launch, config)),
    )


def _is_own(name: str | None, description: Description) -> bool:
    return name in description.fixed_addresses or (name or "").partition(".svc.")[0] in description.names


def _peer_urls(config: MemberConfig, description: Description) -> tuple[str, ...]:
    """Prefer the member's entry in ``initial-cluster``, which etcd has registered, if it has one of the member's names.

    The advertised URL only has to resolve to the same address inside the pod, as its bare name does.
    """
    listed = name_resolution.listed_peer_urls(config)
    return (
        listed if listed and all(_is_own(urlsplit(url).hostname, description) for url in listed) else config.peer_urls
    )


def with_membership(host: HelperConnection, config: MemberConfig, registered: Sequence[str]) -> tuple[str, ...]:
    """Return the ``registered`` peer URLs if they still lead to the member, or else the configured ones.

    A script may compute ``initial-cluster``, and a later edit of it does not change the membership.
    """
    description, configured = host.describe(), urlsplit(config.peer_urls[0])

    def leads_here(url: SplitResult) -> bool:
        is_bare_pod_name = description.expands and url.hostname == description.names[0]
        is_same_listener = (url.scheme, url.port) == (configured.scheme, configured.port)
        return _is_own(url.hostname, description) and is_same_listener and not is_bare_pod_name

    with contextlib.suppress(ValueError):  # the URLs come from a disk
        if registered and all(leads_here(urlsplit(url)) for url in registered):
            return tuple(registered)
    return config.peer_urls


def _endpoint(host: HelperConnection, config: MemberConfig, launch: Launch) -> str:
    """Return a client URL of this member alone. An advertised one may have a loopback address, or a shared Service."""
    description, url = launch.description, urlsplit(config.endpoint)
    if description.published:
        return _published_endpoint(config, launch)
    if not description.address:
        return config.endpoint
    configured = [urlsplit(it).hostname or "" for it in (config.endpoint, *config.peer_urls)]
    names = [*(name for name in configured if _is_own(name, description)), *description.names]
    if url.scheme == "https":
        names += [name + host.call(helper.cluster_domain) for name in description.names if name.endswith(".svc")]
        covered = _certified_names(host, config)
        names.sort(key=lambda name: covered.isdisjoint((name, f"*.{name.partition('.')[2]}")))
    port = url.port if _is_own(url.hostname, description) else _listening_port(launch, url.scheme)
    return f"{url.scheme}://{names[0]}:{port or _CLIENT_PORT}"


def _listening_port(launch: Launch, scheme: str) -> int:
    """Return the port of the first client listener. An advertised port may be a published one."""
    urls = [urlsplit(text.strip()) for text in str(launch.values.get("listen-client-urls") or "").split(",")]
    return next((url.port for url in urls if url.scheme == scheme and url.port), _CLIENT_PORT)


def _published_endpoint(config: MemberConfig, launch: Launch) -> str:
    """Return the URL of the published client port, with the advertised host if that is where clients connect."""
    url = urlsplit(config.endpoint)
    address, port = launch.description.published.get(_listening_port(launch, url.scheme), ("", 0))
    if not port or (url.port == port and url.scheme == "https"):
        return config.endpoint
    return f"{url.scheme}://{'127.0.0.1' if address in ('0.0.0.0', '::') else address}:{port}"  # noqa: S104


def _certified_names(host: HelperConnection, config: MemberConfig) -> set[str]:
    """Return the names and addresses in the server's certificate. The survey reports one that cannot be read."""
    from cryptography import x509  # imported late, because it is slow to load

    with contextlib.suppress(OSError, ValueError, x509.ExtensionNotFound):
        raw = host.call(files.read_head, Path(config.server_certificate or config.cert), _MAX_CERTIFICATE_BYTES)
        names = x509.load_pem_x509_certificate(raw).extensions.get_extension_for_class(x509.SubjectAlternativeName)
        return {str(name.value).lower() for name in names.value}
    return set()


def _unused_volumes(host: HelperConnection, description: Description) -> list[str]:
    """Return the mount points of the lasting volumes that are empty. One was probably meant for the data dir."""
    unused = []
    for mount in sorted(mount for mount, lasting in description.volumes.items() if lasting):
        with contextlib.suppress(OSError):
            is_directory = host.call(files.check_exists, Path(mount, ".."))  # a single file can be mounted too
            if is_directory and not set(host.call(files.list_dir, Path(mount))) - {"lost+found"}:
                unused.append(mount)
    return unused


def _hazards(host: HelperConnection, launch: Launch, config: MemberConfig) -> Iterator[Hazard]:
    description = launch.description

    def hazard(kind: str, setting: str, effect: str, remedy: str, level: Literal["danger", "warning"]) -> Hazard:
        return Hazard(kind=kind, setting=setting, where=description.label, effect=effect, remedy=remedy, level=level)

    if launch.scripted:
        yield from bitnami.hazards(host, launch.variables, config.data_dir, description.label)
    yield from stop_hooks.hazards(host, launch)
    if description.deletes_claims:
        setting = "persistentVolumeClaimRetentionPolicy.whenScaled: Delete"
        effect = "scaling it down deletes the members' volumes"
        yield hazard("claims-deleted", setting, effect, "set it to Retain", "warning")
    if launch.out_of_reach or description.mount_of(launch.data_dir) is None:
        effect = "the data is on no lasting volume, so it is deleted whenever the member is removed or recreated"
        if unused := _unused_volumes(host, description):
            effect += f"; etcd does not use the empty volume at {', '.join(unused)}"
        remedy = (
            "do not change its settings or image yet. Recover it if it is down, stop its clients, run "
            "`requorum backup create`, and test that with `requorum backup verify latest`; only then put the data "
            "dir on a volume, and run `requorum restore latest`"
        )
        yield hazard("no-volume", launch.data_dir, effect, remedy, "danger")
    for name, is_certain in find_missing(host).items():
        if is_certain:
            effect = "it is missing or incomplete, so the member's pod cannot start again"
            missing = hazard("secret-missing", name, effect, "create it again", "danger")
            yield replace(missing, refuses=True, remedy=missing.advice)
        else:
            effect = "it is missing or empty; without it, the member's pod cannot start again"
            yield hazard("secret-missing", name, effect, "check that it exists", "warning")
    if description.user and host.call(files.check_exists, Path(config.wal_dir)):
        data_dir, wal_dir = Path(config.data_dir), Path(config.wal_dir)
        for path in host.call(ownership.find_denied, data_dir, wal_dir, description.user, in_container=True)[:1]:
            effect = (
                f"etcd runs as user {description.user.partition(':')[0]}, which is denied access, so it cannot start"
            )
            yield hazard("wrong-owner", path, effect, "a recovery corrects the owners", "warning")


def obstacles(host: HelperConnection, launch: Launch, config: MemberConfig) -> Iterator[Obstacle]:
    """Yield the URLs at which the member would be out of reach while its etcd runs in the helper."""
    description = launch.description
    if not description.address:
        return
    is_pod, name = description.expands, urlsplit(config.endpoint).hostname or ""
    # A Service of a pod's own follows its labels to the helper. A pod's address does not.
    is_reached = _is_own(urlsplit(config.peer_urls[0]).hostname, description) or (
        is_pod and net.host_names(config.peer_urls)
    )
    if "," in config.initial_cluster and not is_reached:
        own = "pod's name" if is_pod else "container's name, static address or published port"
        yield Obstacle(f"the peer URL of {config.name} is not its {own}, so its helper cannot take it", COPY_HINT)
    covered = _certified_names(host, config) if config.endpoint.startswith("https") else set()
    if covered and covered.isdisjoint((name, f"*.{name.partition('.')[2]}")):
        text = f"the certificate of {config.name} covers none of its own names, so its helper could not verify it"
        yield Obstacle(text, f"add {name} to {config.server_certificate}")
