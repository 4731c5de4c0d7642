"""What in Kubernetes' own data can hinder its return after a recovery, and the command that helps.

An admission webhook that must not fail, and that a pod of the cluster serves, keeps that very pod from being made again
(OCPBUGS-6729). The record of an API server that no lease ends stays among the endpoints of the service ``kubernetes`` for
good (kubernetes#86812). Both are pointed out, nothing is changed.
"""

from collections.abc import Sequence
from typing import Any

from requorum import shellwords
from requorum.etcdfiles import protowire
from requorum.shellwords import quote

REGISTRY = "/registry/"
MASTERS = "/registry/masterleases/"
WEBHOOKS = ("validatingwebhookconfigurations", "mutatingwebhookconfigurations")
_MAGIC = b"k8s\x00"


def master_note(key: str, flags: Sequence[str]) -> str:
    """What to do about the record of an API server that has no lease; ``flags`` are etcdctl's."""
    return (
        f"the record of API server {key.rpartition('/')[2]} has no lease that would ever end it; if none runs "
        f"there: etcdctl {shellwords.join(flags)} del {quote(key)}"
    )


def webhook_notes(key: str, value: bytes) -> tuple[str, ...]:
    """The webhooks of one configuration that must not fail, by its key and its value as Kubernetes stores it."""
    words = key.removeprefix(REGISTRY).split("/")
    if not key.startswith(REGISTRY) or len(words) != 2 or words[0] not in WEBHOOKS:
        return ()
    kind, name = words[0].removesuffix("s"), words[1]
    try:
        served = sorted({service for fatal, service in _webhooks(value) if fatal and service})
    except (protowire.WireError, UnicodeDecodeError):
        return ()
    if not served:
        return ()
    note = (
        f"{kind} {name} refuses requests while {', '.join(served)} does not run, also those that would start it again; if "
        f"pods do not come back: kubectl get {quote(kind)} {quote(name)} -o yaml > {quote(name)}.yaml "
        f"&& kubectl delete {quote(kind)} {quote(name)}"
    )
    return (note,)


def _webhooks(value: bytes) -> list[tuple[bool, str]]:
    """Of each webhook whether it must not fail, and the service that answers (``namespace/name``), empty for a URL.

    The value is ``k8s\\0`` and a runtime.Unknown whose field 2 is the object; its field 2 are the webhooks, of which 2 is
    the clientConfig (1: the service) and 4 the failurePolicy. The default is Fail.
    """
    if not value.startswith(_MAGIC):
        return []
    webhooks = []
    for raw in _all(value[len(_MAGIC) :], 2):
        for webhook in _all(raw, 2):
            policy = b"".join(bytes(one) for one in _all(webhook, 4)).decode()
            service = ""
            for config in _all(webhook, 2):
                for one in _all(config, 1):
                    names = [b"".join(bytes(part) for part in _all(one, number)).decode() for number in (1, 2)]
                    service = "/".join(names)
            webhooks.append((policy in ("", "Fail"), service))
    return webhooks


def _all(message: Any, wanted: int) -> list[Any]:
    return [value for number, wire, value in protowire.fields(message) if (number, wire) == (wanted, protowire.BYTES)]
