"""Read the Kubernetes data in a running etcd, to find its kubectl and to inspect its objects before the pods restart.

The kubectl must connect to the cluster that this etcd backs. :mod:`requorum.runs.kubernetes.aftercare` judges the objects.
"""

import base64
from collections.abc import Sequence
from functools import partial
from typing import Any

from requorum.base.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import commands
from requorum.runs.kubernetes.aftercare import MASTER_LEASES, REGISTRY, WEBHOOKS, master_lease_note, webhook_notes
from requorum.runs.kubernetes.kubectl import ADMIN_KUBECONFIG, Kubectl, candidates
from requorum.runs.kubernetes.objects import Object
from requorum.runs.verify import prove
from requorum.survey.member.endpoint import Denied, Endpoint

SYSTEM_NAMESPACE = "kube-system"
ENCRYPTED_PREFIX = b"k8s:enc:"


def kubectl_for(member: Endpoint, kubeconfig: str, hosts: Sequence[Connection]) -> Kubectl | None:
    """Return the first kubectl that sees the same kube-system namespace as the one stored in etcd.

    The namespace is matched by UID, or by revision if it is encrypted at rest. Return None if etcd has no Kubernetes
    data. Raises RequorumError if no kubectl matches.
    """
    try:
        pairs = prove.etcdctl_json(member, ["get", f"{REGISTRY}namespaces/{SYSTEM_NAMESPACE}"]).get("kvs")
        if not pairs:
            return None
        stored, revision = base64.b64decode(pairs[0]["value"]), str(pairs[0]["mod_revision"])
    except (AttributeError, LookupError, TypeError, ValueError) as err:
        raise RequorumError(f"{member.name}: cannot parse etcd's response: {err!r}") from err
    faults = []
    for kubectl in candidates(kubeconfig, hosts):
        try:
            metadata = kubectl.get(Object, "namespace", SYSTEM_NAMESPACE, seconds=prove.CALL_SECONDS).metadata
        except RequorumError as err:
            faults.append(err.message)
            continue
        if (
            metadata.resource_version == revision
            if stored.startswith(ENCRYPTED_PREFIX)
            else metadata.uid and metadata.uid.encode() in stored
        ):
            return kubectl
        faults.append(f"{kubectl} connects to a different cluster")
    raise RequorumError(
        f"cannot query Kubernetes: {faults[0] if faults else f'no host has {ADMIN_KUBECONFIG}, and this machine has no kubectl'}",
        hint="use `--kubeconfig FILE` to supply a kubeconfig for this cluster that works with kubectl on this machine",
    )


def kubernetes_notes(member: Endpoint) -> tuple[str, ...]:
    """Return notes on webhooks and stale API server leases that could hinder the restart of Kubernetes."""
    try:
        masters, *webhooks = parallel_map(
            partial(_get_prefix, member), [MASTER_LEASES, *(f"{REGISTRY}{kind}/" for kind in WEBHOOKS)]
        )
        leases = _lease_ids(member) if masters else set()
    except (commands.ProgramError, Denied, KeyError, TypeError, ValueError) as err:
        return (f"could not check for Kubernetes webhooks and stale API server leases: {err}",)
    notes = [note for pairs in webhooks for key, kv in pairs for note in webhook_notes(key, _value(kv))]
    notes += [master_lease_note(key, member.flags) for key, kv in masters if int(kv.get("lease", 0)) not in leases]
    return tuple(notes)


def _get_prefix(member: Endpoint, prefix: str) -> list[tuple[str, dict[str, Any]]]:
    response = member.json(["get", prefix, "--prefix"])
    return [(base64.b64decode(pair["key"]).decode(errors="replace"), pair) for pair in response.get("kvs") or []]


def _value(kv: dict[str, Any]) -> bytes:
    return base64.b64decode(kv.get("value", ""))


def _lease_ids(member: Endpoint) -> set[int]:
    response = member.json(["lease", "list"])
    return {int(lease["id"]) for lease in response.get("leases") or []}
