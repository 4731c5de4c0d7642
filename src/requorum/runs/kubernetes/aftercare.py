"""Detect stored objects that can keep Kubernetes from working after a recovery, and suggest commands to fix them.

A fail-closed admission webhook that runs in the cluster can block the re-creation of its own pod (OCPBUGS-6729). An API
server whose ``masterleases`` key has no lease stays in the endpoints of the ``kubernetes`` service forever
(kubernetes#86812). requorum reports both problems but does not fix them.
"""

from collections.abc import Sequence
from typing import Any

from requorum.base.shell import shellwords
from requorum.base.shell.shellwords import quote
from requorum.etcd import protowire

REGISTRY = "/registry/"
MASTER_LEASES = "/registry/masterleases/"
WEBHOOKS = ("validatingwebhookconfigurations", "mutatingwebhookconfigurations")
_MAGIC = b"k8s\x00"


def master_lease_note(key: str, flags: Sequence[str]) -> str:
    """Return advice on deleting a ``/registry/masterleases/`` key that has no lease. ``flags`` are for etcdctl."""
    return (
        f"the endpoint record of API server {key.rpartition('/')[2]} has no lease and will never expire; if no "
        f"API server runs at that address, run `etcdctl {shellwords.join(flags)} del {quote(key)}`"
    )


def webhook_notes(key: str, value: bytes) -> tuple[str, ...]:
    """Return advice about an admission webhook that could keep pods from restarting.

    ``key`` and ``value`` are a Kubernetes object as stored in etcd. The result is empty unless the object configures a
    webhook that fails closed and is served from inside the cluster.
    """
    segments = key.removeprefix(REGISTRY).split("/")
    if not key.startswith(REGISTRY) or len(segments) != 2 or segments[0] not in WEBHOOKS:
        return ()
    kind, name = segments[0].removesuffix("s"), segments[1]
    try:
        services = sorted({service for fails_closed, service in _parse_webhooks(value) if fails_closed and service})
    except (protowire.WireError, UnicodeDecodeError):
        return ()
    if not services:
        return ()
    note = (
        f"{kind} {name} rejects requests while {', '.join(services)} is down, even the requests needed to "
        "restart that service; if pods do not come back, run "
        f"`kubectl get {quote(kind)} {quote(name)} -o yaml > {quote(name)}.yaml && kubectl delete {quote(kind)} {quote(name)}`"
    )
    return (note,)


def _parse_webhooks(value: bytes) -> list[tuple[bool, str]]:
    """Return ``(fails_closed, service)`` for each webhook in a protobuf-encoded webhook configuration.

    ``service`` is ``namespace/name``, or empty if the webhook uses a URL.
    """
    # After the magic prefix comes a runtime.Unknown, whose field 2 is the object. The object's field 2 lists the
    # webhooks. In a webhook, field 2 is clientConfig (service in field 1) and field 4 is failurePolicy (default Fail).
    if not value.startswith(_MAGIC):
        return []
    webhooks = []
    for raw in _field_values(value[len(_MAGIC) :], 2):
        for webhook in _field_values(raw, 2):
            policy = b"".join(bytes(field) for field in _field_values(webhook, 4)).decode()
            service = ""
            for config in _field_values(webhook, 2):
                for field in _field_values(config, 1):
                    names = [
                        b"".join(bytes(part) for part in _field_values(field, number)).decode() for number in (1, 2)
                    ]
                    service = "/".join(names)
            webhooks.append((policy in ("", "Fail"), service))
    return webhooks


def _field_values(message: Any, wanted: int) -> list[Any]:
    return [value for number, wire, value in protowire.fields(message) if (number, wire) == (wanted, protowire.BYTES)]
